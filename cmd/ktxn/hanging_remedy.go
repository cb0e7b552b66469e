package main

import (
	"slices"
	"strconv"
	"strings"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/txnsession"
)

// hangingChoice is a command that is right only under a condition that the cluster cannot verify.
type hangingChoice struct {
	Outcome   hanging.Outcome `json:"outcome"`
	Condition string          `json:"condition"`
	Command   string          `json:"command"`
}

// hangingRemedy returns a fix if the outcome is proven, or else a choice for each outcome, or nothing if no
// command helps. A fix names no outcome, so it needs the proof again when it runs. Each command names exactly
// this transaction, so it cannot end a later one.
func (a *app) hangingRemedy(f *hanging.Finding, version int16) (fix string, _ []hangingChoice) {
	switch {
	case f.NeedsMarker() && f.Outcome != "":
		return a.repairSuggestion(f), nil
	case f.NeedsMarker():
		return "", a.repairChoices(f)
	case f.Cause != hanging.Open && f.Cause != hanging.TwoPhase, f.IsExhausted():
		return "", nil
	}
	txn := txnsession.PreparedTxn{
		TransactionalID: f.Owner.ID, ProducerID: f.ProducerID, ProducerEpoch: f.Owner.Epoch,
		TransactionVersion: observedTxnVersion(version, f.Topic == coordinator.OffsetsTopic), StartMillis: max(0, f.Owner.Began.UnixMilli()),
	}.String()
	commit := hangingChoice{hanging.Commit, "its writer is gone, and a completed checkpoint or a database has it as prepared", a.suggestCommand("commit", txn)}
	abort := hangingChoice{hanging.Abort, "its writer is gone, and no completed checkpoint or database has it as prepared", a.suggestCommand("abort", txn)}
	if f.MayDecideEarlier() {
		commit.Condition += ", and the earlier records may become visible too"
		abort.Condition += ", and the earlier records may be discarded too"
	}
	if f.Cause == hanging.TwoPhase { // such a transaction is usually open because it is prepared
		return "", []hangingChoice{commit, abort}
	}
	return "", []hangingChoice{abort, commit}
}

// repairChoices puts the abort first if the evidence points to it.
func (a *app) repairChoices(f *hanging.Finding) []hangingChoice {
	stopped := ""
	if f.SharesEpoch() {
		stopped = ", and its producer is stopped"
	}
	commit := hangingChoice{hanging.Commit, "the application has committed these records" + stopped, a.repairSuggestion(f, "--commit")}
	abort := hangingChoice{hanging.Abort, "the application has not committed these records" + stopped, a.repairSuggestion(f, "--abort")}
	if f.Likely == hanging.Abort {
		return []hangingChoice{abort, commit}
	}
	return []hangingChoice{commit, abort}
}

func (a *app) repairSuggestion(f *hanging.Finding, flags ...string) string {
	flags = slices.Concat([]string{"--partition", strconv.Itoa(int(f.Index)), "--offset", strconv.FormatInt(f.Offset, 10)}, flags)
	if f.SharesEpoch() {
		flags = append(flags, "--producer-stopped")
	}
	if strings.HasPrefix(f.Topic, "-") {
		return a.suggestCommand(slices.Concat([]string{"repair"}, flags, []string{"--", f.Topic})...)
	}
	return a.suggestCommand(slices.Concat([]string{"repair", f.Topic}, flags)...)
}
