package mutant

// These break the relay's rule 13.
func init() {
	const (
		sifted, receipt         = "^TestBatchCommitsWithoutItsRejectedRows$/TV2", "^TestReceiptIsNeverSiftedOut$"
		rejected, sender, sieve = "outbox/rejected.go", "outbox/sender.go", "internal/txn/writer/skiprejected.go"
	)
	register(
		relayMutant("relay-13-no-sifting", receipt, Edit{rejected, "s.sizer.aborted()", ""}),
		relayMutant("relay-13-receipt-is-sifted", receipt, Edit{sender, "stop() //", "defer stop() //"}),
		relayMutant("relay-13-key-overtakes-rejected-row", sifted, Edit{sieve, "next.withoutKey(b.recs[0].r.Key)", "next.withoutKey(nil)"}),
		relayMutant("relay-13-key-overtakes-corrupt-row", sifted, Edit{sender, "holdBack(rows)", ""}),
		relayMutant("relay-13-two-failed-rows-of-a-key", sifted, Edit{rejected, "holdBack(rows)", ""}),
		relayMutant("relay-13-set-aside-before-commit", "^TestRowIsSetAsideOnlyAfterTheEarlierOnesWithItsKeyAreSent$",
			Edit{"outbox/batch.go", "send = s.sender.sift", "send = s.sender.sift\n_ = s.setAsideRejected(ctx, rows)"}),
	)
}
