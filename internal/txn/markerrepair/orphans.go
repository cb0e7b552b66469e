package markerrepair

import (
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/wait"
)

// Orphans are the transactional IDs of a loop that no live member uses.
type Orphans struct {
	// IDs returns them. It is called only if some transaction stays open.
	IDs func(context.Context) ([]string, error)
	// Group and Offsets are the consumer group and the partitions whose offsets they have committed.
	Group   string
	Offsets map[string][]int32
	// Output, if set, is a topic that they have written to, even if no loop on this netclient has yet.
	Output string
	// Replaces, if set, ends the earlier adoption with the same value.
	Replaces string
}

// adoption is a loop's request to look for the lost markers of dead members, whose IDs may never be
// used again. The topics that they wrote to are unknown, so it covers those that loops on this netclient
// write to, as they become known.
type adoption struct {
	Orphans
	done  <-chan struct{} // closed when the context of Adopt is done
	began time.Time
	// visited holds the topics and the group that have been covered. Only the watcher's round uses it.
	visited map[partition]bool
}

// Adopt looks for markers that Kafka has lost for a loop's dead members, and repairs them, in the background
// until ctx is done.
func Adopt(ctx context.Context, env Env, o Orphans) {
	w := watcherOf(env)
	if w.tc.NeverRepairs() {
		return
	}
	if o.Output != "" {
		w.outputs.add(o.Output)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.adoptions = slices.DeleteFunc(w.adoptions, func(a *adoption) bool { return o.Replaces != "" && a.Replaces == o.Replaces })
	w.adoptions = append(w.adoptions, &adoption{Orphans: o, done: ctx.Done(), began: time.Now(), visited: make(map[partition]bool)})
	w.scheduleLocked()
}

// These limit the topics that a netclient's adoptions cover, for loops that write to ever new ones.
const (
	maxOutputs     = 1024
	keepOutputsFor = 24 * time.Hour
)

// outputs holds the topics that loops have written to, and when they last did.
type outputs struct {
	mu   sync.Mutex // acquired after ledger.mu
	last map[string]time.Time
}

// add records a write to topic. Beyond maxOutputs, it drops the topics with the oldest writes.
func (o *outputs) add(topic string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.last == nil {
		o.last = make(map[string]time.Time)
	}
	o.last[topic] = time.Now()
	if len(o.last) <= maxOutputs {
		return
	}
	byAge := slices.SortedFunc(maps.Keys(o.last), func(a, b string) int { return o.last[a].Compare(o.last[b]) })
	for _, old := range byAge[:maxOutputs/4] { // many at a time, so that sorting is rare
		delete(o.last, old)
	}
}

// list drops the topics that have had no write for keepOutputsFor, and returns the others.
func (o *outputs) list() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.last, func(_ string, at time.Time) bool { return time.Since(at) > keepOutputsFor })
	return slices.Collect(maps.Keys(o.last))
}

func (a *adoption) isOver() bool {
	select {
	case <-a.done:
		return true
	default:
		return time.Since(a.began) > keepFor
	}
}

// adopt visits each topic and group of each adoption once. After an error it tries again in the next round.
func (w *watcher) adopt(ctx context.Context) {
	w.mu.Lock()
	w.adoptions = slices.DeleteFunc(w.adoptions, (*adoption).isOver)
	adoptions := slices.Clone(w.adoptions)
	w.mu.Unlock()
	if len(adoptions) == 0 || !w.tc.Repairs(ctx, "") {
		return
	}
	outputs := w.outputs.list()
	for _, a := range adoptions {
		ctx, cancel := context.WithTimeout(ctx, watchInterval)
		blocked, visited := w.findBlocked(ctx, a, outputs)
		var err error
		if len(blocked) > 0 {
			err = w.expectOrphans(ctx, a, blocked)
		}
		if err == nil {
			for _, key := range visited {
				a.visited[key] = true
			}
		}
		cancel()
	}
}

// findBlocked returns where some transaction stays open, and the topics and groups that it has covered.
func (w *watcher) findBlocked(ctx context.Context, a *adoption, outputs []string) (blocked, visited []partition) {
	if group := coordinator.OffsetsOf(a.Group); len(a.Offsets) > 0 && !a.visited[group] {
		pending, err := offsetsPending(ctx, w.tc, a.Group, unknownOffsets(a.Offsets), blockedAfter)
		if err == nil {
			visited = append(visited, group)
		}
		if pending {
			blocked = append(blocked, group)
		}
	}
	outputs = slices.DeleteFunc(slices.Clone(outputs), func(name string) bool { return a.visited[partition{Topic: name}] })
	if len(outputs) == 0 {
		return blocked, visited
	}
	topics, _, _ := w.tc.Leaders(ctx, outputs...)
	for name, topic := range topics {
		byLeader := make(map[int32][]int32)
		for part, p := range topic.Partitions {
			byLeader[p.Leader] = append(byLeader[p.Leader], int32(part))
		}
		complete := true
		for leader, parts := range byLeader {
			var err error
			if leader >= 0 { // otherwise all of them may turn out to be blocked
				parts, err = blockedPartitions(ctx, w.tc, leader, topic, parts)
			}
			complete = complete && err == nil
			for _, part := range parts {
				blocked = append(blocked, partition{Topic: name, Index: part})
			}
		}
		if complete {
			visited = append(visited, partition{Topic: name})
		}
	}
	return blocked, visited
}

// expectOrphans enters the blocked partitions and groups in the ledger of each dead member's ID.
func (w *watcher) expectOrphans(ctx context.Context, a *adoption, blocked []partition) error {
	ids, err := a.IDs(ctx)
	if err != nil {
		return err
	}
	for _, id := range ids {
		if err := w.ledgerOf(id).adopt(ctx, a, blocked); err != nil {
			return err
		}
	}
	return nil
}

// adopt expects the markers of the ID's last transaction in the blocked partitions and groups. If no live session has
// the ID, it first looks that transaction up.
func (l *ledger) adopt(ctx context.Context, a *adoption, blocked []partition) error {
	if err := l.takeTurn(ctx); err != nil {
		return err
	}
	defer l.releaseTurn()
	if l.liveOwner() == nil {
		version, err := l.w.tc.TransactionVersion(ctx, l.id, false)
		if err != nil {
			return err
		}
		st, err := coordinator.Describe(ctx, l.w.tc.Lookup(), l.id)
		switch {
		case err == nil:
			l.inherit(st, version >= 2)
		case ctx.Err() != nil || !coordinator.IsKafkaErr(err):
			return err
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isLoopID = true
	l.exclusive = true
	offsets := unknownOffsets(a.Offsets)
	for _, key := range blocked {
		if !l.takeover.visited.has(key) { // otherwise its session has checked, and may be writing
			l.expectInheritedLocked(key, offsets)
		}
	}
	return nil
}

// rivalPause lets another process that is about to repair the same ID fence this one before the empty
// commit is open. Afterward its InitProducerId would abort that commit.
const rivalPause = 500 * time.Millisecond

// repairOrphan takes over a loop's ID for the empty transaction, unless another process has done so.
func (l *ledger) repairOrphan(ctx context.Context) {
	l.mu.Lock()
	isLoopID := l.isLoopID
	l.mu.Unlock()
	if !isLoopID {
		return
	}
	version, err := l.w.tc.TransactionVersion(ctx, l.id, false)
	if err != nil {
		return
	}
	st, err := coordinator.Describe(ctx, l.w.tc.Lookup(), l.id)
	now := st.Identity()
	known, _ := l.known()
	// Before TV2 only the timeout's abort bumps the epoch, so a commit at the next one is another owner's.
	endBumps := verdictOf(st) == Aborted || (verdictOf(st) == Committed && version >= 2)
	showsNoNewOwner := now == known || (endBumps && known.LeadsTo(now))
	if err != nil || st.IsOngoing() || !showsNoNewOwner {
		return
	}
	commits := l.repairable(now.ID, Committed)
	timeout := repairTimeout(commits)
	isRepair := int64(st.TimeoutMillis) == timeout.Milliseconds() && st.IsCommit() // see repairTimeout
	if isRepair && st.HasEnded() {
		isDone := l.forgetRepeated(commits)
		if isDone {
			return
		}
	}
	h, done := l.w.standIn(l.id, timeout, now, version)
	if h == nil {
		return
	}
	defer done()
	l.mu.Lock()
	l.attachLocked(h)
	l.mu.Unlock()
	isBumped := l.bump(ctx, h.Session, now)
	if !isBumped {
		return
	}
	if wait.Sleep(ctx, rivalPause) {
		l.repairByEmpty(ctx, h)
	}
}

// repairTimeout returns the transaction timeout, 10 to 20 s, for the repair of a dead member's ID. It
// encodes a checksum of the partitions and their leader epochs. The coordinator stores the timeout, so
// other processes can recognize a repair that is already done. It is never a whole number of seconds,
// as an application's would be.
func repairTimeout(lost map[partition]expected) time.Duration {
	places := make([]string, 0, len(lost))
	for key, e := range lost {
		places = append(places, fmt.Sprintln(key.Topic, key.Index, e.found.leaderEpoch))
	}
	slices.Sort(places)
	sum := crc32.ChecksumIEEE(fmt.Append(nil, places))
	return watchInterval + time.Duration(sum%10)*time.Second + time.Duration(1+sum/10%999)*time.Millisecond
}

// forgetRepeated forgets commit markers that the ID's last transaction has already repeated, and reports
// whether it did. What stays open there is another producer's. It keeps them all if one is certainly
// lost, or is in a group, which has no leader epoch to show that the repeated marker was written.
func (l *ledger) forgetRepeated(lost map[partition]expected) bool {
	for key, e := range lost {
		if key.IsGroup() || e.loss != lossPossible {
			return false
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.markers.byKey, func(key partition, e expected) bool { return lost[key].serial == e.serial })
	return len(lost) > 0
}
