package mutant

// These break the recognition of errors that only one driver or library returns.
func init() {
	const libraries = "^TestErrorsAreClassifiedWithEveryLibrary$/"
	noField := Edit{"internal/sqltext/errors.go", "e.Field('C')", "e.Field('S')"}
	register(
		Mutant{Name: "inbox-2-pgdriver-has-no-code", Package: "e2e/databases/snippets", Test: libraries + "bun-pgdriver/postgres/lock-timeout", Edits: []Edit{noField}},
		Mutant{Name: "inbox-2-gorm-hides-duplicate-key", Package: "e2e/databases/snippets", Test: libraries + "gorm-translated/mariadb/probe",
			Edits: []Edit{{"inbox/drivers.go", `"duplicated key not allowed",`, ""}}},
		Mutant{Name: "relay-15-pgdriver-has-no-code", Package: "e2e/databases/boxtest", Test: "^TestReadOnlyConnectionIsDiscardedWithEveryDriver$/^pg$", Edits: []Edit{noField}},
		Mutant{Name: "relay-16-pgdriver-has-no-code", Package: "e2e/databases/boxtest", Test: "^TestQueryThatTimesOutIsSplitWithEveryDriver$/^pg$", Edits: []Edit{noField}},
	)
}
