package state_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/state"
)

const (
	day = 24 * time.Hour
	// deletedWarning is logged for a restore that lacks keys which retention can have deleted.
	deletedWarning = "continuing without keys"
)

func expiring(lifetime time.Duration) *table { return newTable(state.ExpireAfter(lifetime)) }

func (k *kit) hideConfigs() {
	k.Net.Inject(faultnet.Fault{
		Key: int16(kmsg.DescribeConfigs), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer, Code: kerr.TopicAuthorizationFailed.Code,
	})
}

// setRetention does not let the embedded cluster delete anything before its cleaner runs, which is after an hour.
func (k *kit) setRetention(d time.Duration) {
	k.Helper()
	k.configure(changelog, "cleanup.policy", "compact,delete")
	k.configure(changelog, "retention.ms", fmt.Sprint(d.Milliseconds()))
}

// deleteFirstValue removes the first record of the changelog.
func (k *kit) deleteFirstValue() { k.deleteRecords(changelog, 1) }

func (k *kit) deleteAllValues() { k.deleteRecords(changelog, -1) }

// listingOfTheEnd matches the requests for the high watermark of the changelog's partition 0. edit may be nil.
func listingOfTheEnd(times int, edit func(kmsg.Request, kmsg.Response)) faultnet.Fault {
	return faultnet.Fault{
		Key: int16(kmsg.ListOffsets), Node: faultnet.Any, Times: times, Action: faultnet.Rewrite, Edit: edit,
		Match: func(r faultnet.Request) bool {
			req, _ := r.Decode()
			topic := req.(*kmsg.ListOffsetsRequest).Topics[0]
			return topic.Topic == changelog && topic.Partitions[0].Partition == 0 && topic.Partitions[0].Timestamp == -1
		},
	}
}

func TestARestoreReadsFromTheStartIfTheLookupByTimeFindsNothing(t *testing.T) {
	for name, lifetime := range map[string]time.Duration{"same expiry": 30 * day, "shorter expiry": 7 * day} {
		t.Run(name, func(t *testing.T) {
			withTable(t, func(k *kit) {
				k.process(expiring(30*day), "a", "a", "b")
				ends := k.Net.Inject(listingOfTheEnd(faultnet.Forever, nil))
				k.process(expiring(30*day), "b")
				ofOneAttempt := ends.Hits()
				lookups := k.Net.Inject(faultnet.TimeLookupsFindNothing())
				k.process(expiring(lifetime), "a")
				require.Positive(k, lookups.Hits())
				require.Equal(k, "a=3", k.lastOutput())
				require.Equal(k, 2*ofOneAttempt, ends.Hits(), "the first attempt must pass its check")
				require.Empty(k, warningsIn(&k.log))
			}, state.ExpireAfter(30*day))
		})
	}
}

func TestARestoreThatFailsItsCheckDistrustsTheLookupByTime(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(expiring(day), "a", "b")
		tooLate := faultnet.TimeLookupsFindNothing()
		tooLate.Edit = func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset = 1
		}
		lookups := k.Net.Inject(tooLate)
		k.process(expiring(day), "a")
		require.Positive(k, lookups.Hits())
		require.Equal(k, "a=2", k.lastOutput())
	}, state.ExpireAfter(day))
}

// In each case, a table with the keys a and b restarts, and finds that its changelog has changed.
func TestOnlyRetentionExcusesMissingValues(t *testing.T) {
	const minute = time.Minute
	for name, c := range map[string]struct {
		before, after time.Duration // the lifetimes; 0 for none
		meanwhile     func(*kit)
		isExcused     bool
	}{
		"a long downtime": {minute, minute, func(k *kit) {
			k.setRetention(2 * minute)
			bubble.Pass(2 * minute)
			k.deleteFirstValue()
		}, true},
		"a long downtime, with hidden configs": {minute, minute, func(k *kit) {
			k.hideConfigs()
			bubble.Pass(2 * minute)
			k.deleteAllValues()
		}, true},
		"the retention was raised afterward": {minute, minute, func(k *kit) {
			bubble.Pass(2 * minute)
			k.deleteFirstValue()
			k.setRetention(day)
		}, true},
		"the retention was raised afterward, and the log is empty": {minute, minute, func(k *kit) {
			bubble.Pass(2 * minute)
			k.deleteAllValues()
			k.setRetention(day)
		}, true},
		"a longer expiry after a long downtime": {minute, day, func(k *kit) {
			bubble.Pass(2 * minute)
			k.deleteFirstValue()
			k.setRetention(3 * day)
		}, true},
		"a longer expiry, and the log is empty": {minute, day, func(k *kit) {
			bubble.Pass(2 * minute)
			k.deleteAllValues()
			k.setRetention(3 * day)
		}, true},
		"a shorter expiry, and the topic changes first": {day, minute, func(k *kit) {
			k.setRetention(2 * minute)
			bubble.Pass(3 * minute)
			k.deleteFirstValue()
		}, true},
		"a new expiry, and the topic changes first": {0, minute, func(k *kit) {
			k.setRetention(2 * minute)
			bubble.Pass(3 * minute)
			k.deleteFirstValue()
		}, true},
		"a new expiry, with hidden configs": {0, minute, func(k *kit) {
			k.hideConfigs()
			bubble.Pass(3 * minute)
			k.deleteFirstValue()
		}, true},

		"recent values are deleted":     {day, day, (*kit).deleteFirstValue, false},
		"all recent values are deleted": {day, day, (*kit).deleteAllValues, false},
		"recent values are deleted, with hidden configs": {minute, minute, func(k *kit) {
			k.hideConfigs()
			k.deleteFirstValue()
		}, false},
		"recent values are deleted, with a shorter expiry": {30 * day, 7 * day, (*kit).deleteFirstValue, false},
		"recent values are deleted, with a longer expiry": {minute, day, func(k *kit) {
			k.deleteFirstValue()
			k.setRetention(3 * day)
		}, false},
		"all recent values are deleted, some time after the expiry was raised": {minute, day, func(k *kit) {
			k.setRetention(3 * day)
			bubble.Pass(3 * minute)
			k.process(expiring(day), "a")
			k.deleteAllValues()
		}, false},
		"a new expiry, but the topic has no retention": {0, minute, func(k *kit) {
			bubble.Pass(3 * minute)
			k.deleteFirstValue()
		}, false},
		"the expiry was removed": {minute, 0, func(k *kit) {
			k.hideConfigs()
			bubble.Pass(3 * minute)
			k.deleteFirstValue()
		}, false},
		"the changelog is recreated in a long downtime": {minute, minute, func(k *kit) {
			bubble.Pass(3 * minute)
			k.recreate(changelog, "cleanup.policy=compact,delete", "retention.ms=120000")
		}, false},
		"another writer changes a value in a long downtime": {minute, minute, func(k *kit) {
			k.setRetention(2 * minute)
			bubble.Pass(3 * minute)
			k.deleteFirstValue()
			k.on(changelog).write(0, "a=7")
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			withTable(t, func(k *kit) {
				k.process(newTable(expiryOf(c.before)...), "a", "b")
				c.meanwhile(k)
				after := newTable(expiryOf(c.after)...)
				if !c.isExcused {
					require.ErrorIs(k, k.start(after).failure(), state.ErrMismatch)
					require.NotContains(k, warningsIn(&k.log), deletedWarning)
					return
				}
				w := k.start(after).restores(2)
				bubble.Pass(time.Second) // for the new checkpoint
				w.stop()
				require.NotContains(k, warningsIn(&k.log), "checking again")
				k.process(after, "a")
				require.Equal(k, "a=1", k.lastOutput())
				require.Equal(k, 1, strings.Count(warningsIn(&k.log), deletedWarning), "only the first restore lacks keys")
			}, expiryOf(c.before)...)
		})
	}
}

func expiryOf(lifetime time.Duration) []state.Opt {
	if lifetime == 0 {
		return nil
	}
	return []state.Opt{state.ExpireAfter(lifetime)}
}

func TestRetentionDoesNotExcuseAMovedOffset(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(expiring(time.Minute), "a", "b")
		bubble.Pass(3 * time.Minute)
		k.deleteFirstValue()
		k.resetOffset(0, 1)
		require.ErrorContains(k, k.start(expiring(time.Minute)).failure(), "reset this partition's offset to 2")
	}, state.ExpireAfter(time.Minute))
}

// The log's start has moved, and the checkpoint counts old values, so a read that ends too early could pass for retention.
func TestRetentionDoesNotExcuseAFormerLeadersHighWatermark(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(newTable(), "a", "a")
		k.process(newTable(), "a")
		k.process(newTable(), "b")
		k.deleteFirstValue()
		k.setRetention(2 * day)
		stale := k.Net.Inject(listingOfTheEnd(3, func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset = 1
		}))
		k.process(expiring(day), "b")
		require.Equal(k, 3, stale.Hits())
		require.Equal(k, "b=2", k.lastOutput())
		require.NotContains(k, warningsIn(&k.log), deletedWarning)
	})
}

func TestExpiryCanBeAddedToTheProgramBeforeTheTopic(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(newTable(), "old")
		bubble.Pass(3 * time.Minute)
		k.process(expiring(time.Minute), "young")
		k.setRetention(2 * time.Minute)
		k.deleteFirstValue()
		k.process(expiring(time.Minute), "old", "young")
		require.Equal(k, []string{"old=1", "young=1", "old=1", "young=2"}, k.outputs())
		require.NotContains(k, warningsIn(&k.log), deletedWarning)
	})
}

// docs/reference/state.md gives the order, in "Changing ExpireAfter".
func TestChangingTheExpiryKeepsTheValuesOnlyInTheRightOrder(t *testing.T) {
	for name, c := range map[string]struct {
		before, after time.Duration // 0 for no expiry
		// Exactly one of these changes the topic: before the deploy, or after it.
		first, afterward func(*kit)
	}{
		"add":      {before: 0, after: day, afterward: func(k *kit) { k.setRetention(2*day + day) }},
		"shorten":  {before: 7 * day, after: day, afterward: func(k *kit) { k.setRetention(2*day + day) }},
		"lengthen": {before: day, after: 7 * day, first: func(k *kit) { k.setRetention(2*7*day + day) }},
		"remove":   {before: day, after: 0, first: func(k *kit) { k.configure(changelog, "cleanup.policy", "compact") }},
	} {
		t.Run(name, func(t *testing.T) {
			withTable(t, func(k *kit) {
				old, next := newTable(expiryOf(c.before)...), newTable(expiryOf(c.after)...)
				k.process(old, "a")
				if c.first != nil {
					require.ErrorContains(k, k.start(next).failure(), "values may already be lost", "the wrong order")
					c.first(k)
				}
				k.process(old, "a")
				k.process(next, "a")
				if c.afterward != nil {
					c.afterward(k)
					require.ErrorContains(k, k.start(old).failure(), "values may already be lost", "the wrong order")
				}
				k.process(next, "a")
				require.Equal(k, []string{"a=1", "a=2", "a=3", "a=4"}, k.outputs())
			}, expiryOf(c.before)...)
		})
	}
}

// docs/reference/state.md advises AcceptOffsets for this case.
func TestAcceptOffsetsContinuesIfTheExpiryWasRemovedInALongDowntime(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(expiring(time.Minute), "a", "b")
		bubble.Pass(3 * time.Minute)
		k.deleteAllValues() // as retention would
		k.configure(changelog, "cleanup.policy", "compact")
		require.ErrorIs(k, k.start(newTable()).failure(), state.ErrMismatch)
		k.process(newTable(state.AcceptOffsets()), "a")
		k.process(newTable(), "a")
		require.Equal(k, []string{"a=1", "b=1", "a=1", "a=2"}, k.outputs())
	}, state.ExpireAfter(time.Minute))
}
