package doctest_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Deployed alert rules, dashboards and programs keep their links when the docs change.
// Add to the lists in this file when a release gains a link, and never remove an entry.

// alertsLinkedToBothPages link to operations.md in one release, and to runbooks.md in the later ones.
var alertsLinkedToBothPages = []string{
	"KtxnDeadLetters",
	"KtxnFenced",
	"KtxnGroupStopped",
	"KtxnLagGrowing",
	"KtxnLocksLost",
	"KtxnLoopFailing",
	"KtxnLoopNotReady",
	"KtxnManyAborts",
	"KtxnMarkerRepaired",
	"KtxnNoActiveRelay",
	"KtxnOutboxBacklogOld",
	"KtxnOutboxFailedRows",
	"KtxnPartitionStuck",
	"KtxnPoolExhausted",
	"KtxnRecordsLost",
	"KtxnRelayFailing",
	"KtxnSlowCommits",
	"KtxnTransactionOpenTooLong",
}

// alertsLinkedToRunbooks link to runbooks.md in every release that has them.
var alertsLinkedToRunbooks = []string{
	"KtxnRestoreStalled",
	"KtxnSinkRetrying",
	"KtxnViewStale",
}

// releasedHeadings are the other places to which released files and messages send a user.
var releasedHeadings = []struct{ source, page, heading string }{
	{"dashboard.json", "docs/runbooks.md", "Runbooks"},
	{"kubernetes.yaml", "docs/operations.md", "Deploy on Kubernetes"},
	{"txnsession.State", "docs/errors.md", "Session states"},
	{"state.ErrMismatch", "docs/runbooks.md", "Fail over a table to a mirror"},
	{"state.ErrMismatch", "docs/state.md", "Add partitions"},
	{"state.ErrMismatch", "docs/state.md", "Rebuild a table"},
	{"the check of a changelog's retention", "docs/reference/state.md", "When retention has deleted values"},
}

func hasExactHeading(page, title string) bool {
	return strings.Contains(page, "# "+title+"\n")
}

func TestReleasedAlertsHaveRunbooks(t *testing.T) {
	runbooks := pages(t)["docs/runbooks.md"]
	for _, alert := range slices.Concat(alertsLinkedToBothPages, alertsLinkedToRunbooks) {
		assert.True(t, hasExactHeading(runbooks, alert), "docs/runbooks.md has no section for %s", alert)
	}
}

func TestReleasedLinksToOperationsLeadToRunbooks(t *testing.T) {
	operations := pages(t)["docs/operations.md"]
	for _, alert := range alertsLinkedToBothPages {
		anchor := strings.ToLower(alert)
		forward := fmt.Sprintf(`<a id=%q></a>[%s](runbooks.md#%s)`, anchor, alert, anchor)
		isForwarded := strings.Contains(operations, forward)
		assert.True(t, isForwarded, "docs/operations.md lacks %s", forward)
	}
}

func TestReleasedMessagesNameExistingHeadings(t *testing.T) {
	all := pages(t)
	for _, ref := range releasedHeadings {
		exists := hasExactHeading(all[ref.page], ref.heading)
		assert.True(t, exists, "%s refers to %q in %s, and there is no such heading", ref.source, ref.heading, ref.page)
	}
}
