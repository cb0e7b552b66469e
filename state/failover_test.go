package state_test

import (
	"context"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// These tests follow "Fail over a table to a mirror" in docs/runbooks.md.

// failover has a service on two clusters. The original has made three commits of two records each, and each commit
// has written the keys a and b to the changelog.
type failover struct {
	original, mirror *tally
}

func withFailover(t *testing.T, test func(*testing.T, failover)) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		original := newTally(e)
		for range 3 {
			original.click(0, "a", "b")
			require.NoError(t, original.run())
		}
		require.Len(t, original.recordsOf(original.changelog), 6)

		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, "clicks"))
		nc, err := cluster.NewClient(kgo.WithLogger(new(testkit.Log)))
		require.NoError(t, err)
		t.Cleanup(nc.Close)
		mirror := newTally(&bubble.Env{T: t, Cluster: cluster, Client: nc})
		mirror.table()
		test(t, failover{original, mirror})
	}, txntest.SeedTopics(1, "clicks"))
}

// copyRecords mirrors the records of a topic from one position to before another.
func (f failover) copyRecords(topic string, from, to int) {
	for _, r := range f.original.recordsOf(topic)[from:to] {
		f.mirror.put(&kgo.Record{Topic: topic, Key: r.Key, Value: r.Value, Headers: r.Headers, Timestamp: r.Timestamp})
	}
}

// copyOffset mirrors the group's offset as a lagging or translated one, with the original's metadata.
func (f failover) copyOffset(at int64) {
	s := f.original
	offsets, err := kadm.NewClient(s.Client.KgoClient()).FetchOffsets(s.T.Context(), s.group)
	require.NoError(s.T, err)
	committed, ok := offsets.Lookup(s.input, 0)
	require.True(s.T, ok)
	f.mirror.commitOffset(at, committed.Metadata)
}

// mismatch returns the text of the error with which the service stops.
func (s *tally) mismatch() string {
	err := s.run()
	require.ErrorIs(s.T, err, state.ErrMismatch)
	require.ErrorContains(s.T, err, "the input topic was recreated")
	require.ErrorContains(s.T, err, `"Fail over a table to a mirror" in docs/runbooks.md`)
	return err.Error()
}

// acceptAndContinue does the runbook's last steps. The producers then write each key once more.
func (s *tally) acceptAndContinue() {
	require.NoError(s.T, s.run(state.AcceptOffsets()))
	s.click(0, "a", "b")
	require.NoError(s.T, s.run())
}

var offsetOfTheValues = regexp.MustCompile(`the values belong to offset (\d+) of the original topic`)

func TestTotalsAreExactAfterAFailoverToAMirrorThatKeepsOffsets(t *testing.T) {
	const noOffset = -1
	for name, c := range map[string]struct {
		input, changelog int // how many records the mirror has
		groupAt, fits    int64
		says             string
	}{
		"the group's offset lags":           {6, 6, 2, 6, "the group's offset here is 2"},
		"the group was not mirrored":        {6, 6, noOffset, 6, "the group's offset here is 0"}, // where the loop would start
		"the changelog lags":                {6, 2, 6, 2, "the group's offset here is 6"},
		"the changelog is ahead of input":   {4, 6, 2, 6, "the group's offset here is 2"},
		"the mirror has copied all of them": {6, 6, 6, 6, "the group's offset here is 6"},
	} {
		t.Run(name, func(t *testing.T) {
			withFailover(t, func(t *testing.T, f failover) {
				s := f.mirror
				f.copyRecords(s.input, 0, c.input)
				f.copyRecords(s.changelog, 0, c.changelog)
				if c.groupAt != noOffset {
					f.copyOffset(c.groupAt)
				}
				text := s.mismatch()
				require.Contains(t, text, c.says)
				match := offsetOfTheValues.FindStringSubmatch(text)
				require.NotNil(t, match, text)
				fits, err := strconv.ParseInt(match[1], 10, 64)
				require.NoError(t, err)
				require.Equal(t, c.fits, fits)

				s.resetOffset(fits)
				s.mismatch() // the reset alone is not enough
				s.acceptAndContinue()
				require.Equal(t, map[string]int{"a": 4, "b": 4}, s.counts())
			})
		})
	}
}

func TestAChangelogCopyThatEndsWithinACommitIsRebuilt(t *testing.T) {
	withFailover(t, func(t *testing.T, f failover) {
		s := f.mirror
		f.copyRecords(s.input, 0, 6)
		f.copyRecords(s.changelog, 0, 5)
		f.copyOffset(4)
		text := s.mismatch()
		require.Contains(t, text, "no offset fits the values")
		require.NotContains(t, text, "reset this partition's offset")
		s.rebuild()
		require.Equal(t, map[string]int{"a": 3, "b": 3}, s.counts())
	})
}

func TestAChangelogCopyWithAnOpenTransactionFitsOnceThatIsAborted(t *testing.T) {
	withFailover(t, func(t *testing.T, f failover) {
		s := f.mirror
		f.copyRecords(s.input, 0, 6)
		f.copyRecords(s.changelog, 0, 4)
		f.copyOffset(2)
		abort := s.holdRestores(1)
		require.NoError(t, s.run(), "the restore waits")
		abort()
		require.Contains(t, s.mismatch(), "the values belong to offset 4 ")
		s.resetOffset(4)
		s.acceptAndContinue()
		require.Equal(t, map[string]int{"a": 4, "b": 4}, s.counts())
	})
}

// The values include offset 7, but the commit's offset is 6. A reset to there would count b twice.
func TestNoOffsetFitsAMirroredCommitWithGaps(t *testing.T) {
	withFailover(t, func(t *testing.T, f failover) {
		s := f.original
		s.click(0, "waits", "b")
		counts := s.table()
		handle := func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if string(r.Key) == "waits" {
				return txnloop.Postpone(time.Hour)
			}
			return counts.Set(tx, r, 4)
		}
		loop, err := txnloop.New(s.Client, txnloop.ConsumerGroup(s.group, []string{s.input}), txnloop.Each(handle),
			counts.Opt(), txnloop.Concurrency(2), txnloop.CommitPastGaps())
		require.NoError(t, err)
		require.NoError(t, loop.Run(s.Within(20*time.Second)))

		f.copyRecords(s.input, 0, 8)
		f.copyRecords(s.changelog, 0, 7)
		f.copyOffset(6)
		require.Contains(t, f.mirror.mismatch(), "no offset fits the values")
	})
}

func TestAnEmptyChangelogCopyPassesTheCheckAndMustBeRebuilt(t *testing.T) {
	withFailover(t, func(t *testing.T, f failover) {
		s := f.mirror
		f.copyRecords(s.input, 0, 6)
		f.copyOffset(4)
		require.NoError(t, s.run())
		require.Equal(t, map[string]int{"a": 1, "b": 1}, s.counts(), "the loss that the runbook warns of")
		s.rebuild()
		require.Equal(t, map[string]int{"a": 3, "b": 3}, s.counts())
	})
}

// TestAnEmptyChangelogCopyPassesTheCheckAndMustBeRebuilt shows what an empty topic with the old name does instead.
func TestFailoverKeepsTheValuesIfTheServiceNamesTheRenamedChangelog(t *testing.T) {
	withFailover(t, func(t *testing.T, f failover) {
		s := f.mirror
		s.changelog = "east." + s.changelog
		s.table()
		for _, r := range f.original.recordsOf(f.original.changelog) {
			s.put(&kgo.Record{Topic: s.changelog, Key: r.Key, Value: r.Value, Headers: r.Headers, Timestamp: r.Timestamp})
		}
		f.copyRecords(s.input, 0, 6)
		f.copyOffset(4)
		require.Contains(t, s.mismatch(), "the values belong to offset 6 ")
		s.resetOffset(6)
		s.acceptAndContinue()
		require.Equal(t, map[string]int{"a": 4, "b": 4}, s.counts())
	})
}

// The mirror was started after retention had deleted two records, so all of its offsets are lower.
func TestTotalsAreExactAfterAPlannedSwitchToAMirrorThatChangesOffsets(t *testing.T) {
	withFailover(t, func(t *testing.T, f failover) {
		s := f.mirror
		f.copyRecords(s.input, 2, 6)
		f.copyRecords(s.changelog, 0, 6)
		f.copyOffset(1)
		require.Contains(t, s.mismatch(), "MirrorMaker 2")
		s.resetOffset(s.inputEnd())
		s.acceptAndContinue()
		require.Equal(t, map[string]int{"a": 4, "b": 4}, s.counts())
	})
}

// Each key was clicked three times, and is clicked once more after the failover.
func TestFailoverStepsThatTheRunbookForbidsMiscount(t *testing.T) {
	for name, c := range map[string]struct {
		inputFrom, inputTo int // the records of the input that the mirror has
		mistake            func(s *tally)
		want               int // 4 would be exact
	}{
		"accepting the mirrored offset": {0, 6, func(s *tally) { s.acceptAndContinue() }, 6},
		"producing before the reset": {0, 4, func(s *tally) {
			s.click(0, "a", "b")
			s.resetOffset(6)
			require.NoError(s.T, s.run(state.AcceptOffsets()))
		}, 3},
		"sending the missing records again": {0, 4, func(s *tally) {
			s.resetOffset(6)
			s.click(0, "a", "b")
			s.acceptAndContinue()
		}, 5},
		"the original's offset on a mirror that changes offsets": {2, 6, func(s *tally) {
			s.click(0, "a", "b")
			s.resetOffset(6)
			require.NoError(s.T, s.run(state.AcceptOffsets()))
		}, 3},
		"accepting the translated offset": {2, 6, func(s *tally) { s.acceptAndContinue() }, 5},
	} {
		t.Run(name, func(t *testing.T) {
			withFailover(t, func(t *testing.T, f failover) {
				s := f.mirror
				f.copyRecords(s.input, c.inputFrom, c.inputTo)
				f.copyRecords(s.changelog, 0, 6)
				f.copyOffset(2)
				s.mismatch()
				c.mistake(s)
				require.Equal(t, map[string]int{"a": c.want, "b": c.want}, s.counts())
			})
		})
	}
}

// TestFailoverStepsThatTheRunbookForbidsMiscount shows what a reset does instead.
func TestRebuildOnAMirrorCountsResentRecordsOnce(t *testing.T) {
	withFailover(t, func(t *testing.T, f failover) {
		s := f.mirror
		f.copyRecords(s.input, 0, 4)
		f.copyRecords(s.changelog, 0, 6)
		f.copyOffset(2)
		s.mismatch()
		s.click(0, "a", "b") // the records that the mirror lacks
		s.rebuild()
		require.Equal(t, map[string]int{"a": 3, "b": 3}, s.counts())
	})
}
