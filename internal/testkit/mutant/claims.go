package mutant

func init() {
	register(Mutant{
		Name:    "claims/prepares-without-the-validation",
		Edits:   []Edit{{"txnsession/prepare.go", "s.preCommitCheck(ctx, t, d.participants)", "s.preCommitCheck(ctx, t, nil)"}},
		Package: "txnsession/internal/calltest",
		Test:    "^TestRandomShares$",
	})
}
