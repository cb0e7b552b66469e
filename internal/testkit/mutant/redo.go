package mutant

// redoMutant breaks a rule of producer.Redo. The test is one of package producer.
func redoMutant(name, test string, edit Edit) Mutant {
	return Mutant{Name: name, Edits: []Edit{edit}, Package: "producer", Test: "^" + test + "$"}
}

func init() {
	const (
		redo    = "producer/redo.go"
		log     = "internal/txn/spans/log.go"
		proof   = "internal/txn/spans/proof.go"
		read    = "internal/txn/spans/read.go"
		prepare = "txnsession/prepare_spans.go"

		calltest = "txnsession/internal/calltest"
	)
	register(
		redoMutant("redo/copies-without-a-proof-of-the-abort", "TestRandomRedos",
			Edit{redo, "spans.ProveAborted(ctx, source)", "error(nil)"}).in(calltest),
		redoMutant("redo/proves-the-abort-in-one-partition", "TestRedoCopiesNothingIfALostMarkerMayExposeRecords",
			Edit{proof, "return t.eachLog(", "t.Spans = t.Spans[:1]\n\treturn t.eachLog("}),
		redoMutant("redo/takes-any-marker-for-an-abort", "TestRedoRejectsACommittedTransactionBehindAnOpenOne",
			Edit{proof, "isCommit || !isMarker", "isCommit && !isMarker"}),
		redoMutant("redo/does-not-count-the-records", "TestRedoNamesCompaction", Edit{read, "found != l.Records", "false"}),
		redoMutant("redo/copies-the-records-of-other-producers", "TestRandomRedos",
			Edit{log, "return isOwn && ", "return (isOwn || true) && "}).in(calltest),
		redoMutant("redo/keeps-whole-responses", "TestRedoKeepsNoRecordsOfOtherProducersWhileItsWritesStall",
			Edit{log, "slices.Clone(b.Raw)", "slices.Clip(b.Raw)"}),
		redoMutant("redo/fails-at-an-empty-response", "TestRedoRetriesAnEmptyResponse",
			Edit{"internal/kafka/query/batches.go", "return true, errWithheld", "return false, errWithheld"}),
		redoMutant("redo/trusts-its-cached-topic", "TestRedoIsNotMisledByItsCacheOfAnEarlierTopic",
			Edit{"internal/kafka/query/batches.go", "!t.At.After(began)", "began.IsZero()"}),
		redoMutant("redo/drops-the-timestamps", "TestRandomRedos",
			Edit{"internal/txn/writer/copier.go", ", Timestamp: r.Timestamp}", "}"}).in(calltest),
		redoMutant("redo/lets-a-concurrent-commit-pass", "TestEndingATransactionDuringRedoCommitsNoPartOfTheCopy",
			Edit{redo, "!r.isComplete.Load()", "false"}),
		redoMutant("redo/continues-in-the-next-transaction", "TestEndingATransactionDuringRedoCommitsNoPartOfTheCopy",
			Edit{redo, "{ return r.isOver.Load() }", "{ return false }"}),
		redoMutant("redo/notes-spans-despite-offsets", "TestRedoRejectsATransactionThatIsMoreThanItsRecords",
			Edit{prepare, "len(t.groups) > 0 || ", ""}),
	)
}
