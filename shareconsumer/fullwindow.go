package shareconsumer

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/share/abortstall"
	"github.com/ktxn/ktxn/internal/wait"
)

// windowWatch finds out whether aborted records have filled a partition's window, so that it delivers nothing more. No
// request of a member ends that (see package abortstall), so the member reports it. A fetch shows no difference from
// an idle partition. Each check therefore takes these steps, and a healthy partition drops out early:
//
//  1. Fetches have had room for the partition's records since the last check, and have returned none.
//  2. Its last stable offset is well beyond what is known to be acquired. That takes one request per leader.
//  3. Nobody has acquired the offset before that.
//  4. The leader's start offset rests on an aborted record.
//  5. The next check finds the same. Any acknowledgement would have moved the start offset.
//
// protocol.mu guards a windowWatch.
type windowWatch struct {
	windowState

	misses     int  // fetches without a record since the last check; one that was not full counts for all partitions
	hasRecords bool // a fetch has acquired records since the last check

	err error // the report, for as long as the partition is stalled
}

// windowState is what a check has found out about a partition.
type windowState struct {
	acquired int64 // the offsets below it are known to have been acquired
	start    int64 // the last known start offset
	waiting  int64 // if step 4 holds, the end of the offsets that were waiting; otherwise 0
}

const (
	// windowInterval is the time between checks, and confirmInterval the time before step 5. A stall is
	// reported after two of the former and one of the latter at the latest.
	windowInterval  = 15 * time.Second
	confirmInterval = 10 * time.Second
	// minWindow is the lowest limit of locked records that Kafka accepts.
	minWindow = 100
)

// countMisses takes note of which partitions a fetch has acquired records from. mu is held.
func (f *flight) countMisses(resp *kmsg.ShareFetchResponse) {
	var acquired int64
	for _, rt := range resp.Topics {
		for i := range rt.Partitions {
			rp := &rt.Partitions[i]
			p := f.n.partitions[partitionKey{rt.TopicID, rp.Partition}]
			if p == nil {
				continue
			}
			for _, r := range rp.AcquiredRecords {
				acquired += r.LastOffset - r.FirstOffset + 1
				p.window = windowWatch{hasRecords: true, windowState: windowState{acquired: r.LastOffset + 1, start: p.window.start}}
			}
		}
	}
	misses := 1 // a leader gives each partition the first place in turn
	if hadRoom := acquired < int64(f.req.(*kmsg.ShareFetchRequest).MaxRecords); hadRoom {
		misses = len(f.n.partitions)
	}
	for _, b := range f.before {
		if p := b.partition; p.inSession && p.err == nil {
			p.window.misses += misses
		}
	}
}

// watchWindows checks the assigned partitions until Close begins.
func (pr *protocol) watchWindows() {
	interval := windowInterval
	for wait.Sleep(pr.closing, interval) {
		interval = windowInterval
		for leader, quiet := range pr.takeQuietPartitions() {
			states, err := pr.checkWindows(leader, quiet)
			if err != nil {
				pr.log.Log(kgo.LogLevelDebug, "cannot check for stalled partitions", "group", pr.group, "broker", leader, "err", err)
				continue
			}
			if needsConfirmation := pr.windowsChecked(leader, states); needsConfirmation {
				interval = confirmInterval
			}
		}
	}
}

// windowStates has the states of one leader's partitions.
type windowStates map[abortstall.Partition]windowState

// takeQuietPartitions takes step 1, and returns the remaining partitions by leader.
func (pr *protocol) takeQuietPartitions() map[int32]windowStates {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	quiet := make(map[int32]windowStates)
	for _, p := range pr.partitions {
		w := &p.window
		hadItsTurn := w.misses >= len(p.node.partitions)
		if hadItsTurn && !w.hasRecords {
			if quiet[p.node.id] == nil {
				quiet[p.node.id] = make(windowStates)
			}
			quiet[p.node.id][p.forProbe()] = w.windowState
		}
		if hadItsTurn || w.hasRecords {
			w.misses = 0
			w.hasRecords = false
		}
	}
	return quiet
}

// checkWindows takes steps 2 to 4, and returns the new states of the partitions that have passed step 2. mu is not held.
func (pr *protocol) checkWindows(leader int32, quiet windowStates) (windowStates, error) {
	ctx, cancel := context.WithTimeout(pr.closing, examineTimeout)
	defer cancel()
	ends, err := abortstall.StableEnds(ctx, pr.tc, leader, slices.Collect(maps.Keys(quiet)))
	lasts := make(map[abortstall.Partition]int64)
	for part, end := range ends {
		switch known := quiet[part]; {
		case known.waiting > 0: // a newer offset may not have met a fetch yet
			lasts[part] = known.waiting - 1
		case end-known.acquired >= minWindow:
			lasts[part] = end - 1
		}
	}
	if len(lasts) == 0 {
		return nil, err
	}
	probe, err := abortstall.Open(ctx, pr.tc, pr.group, leader)
	if err != nil {
		return nil, err
	}
	defer probe.Close()
	places, err := probe.Locate(ctx, lasts)
	if err != nil {
		return nil, err
	}
	states := make(windowStates)
	likely := make(map[abortstall.Partition]int64)
	for part, place := range places {
		switch place {
		case abortstall.Passed, abortstall.InWindow:
			states[part] = windowState{acquired: lasts[part] + 1, start: quiet[part].start}
		case abortstall.Beyond:
			likely[part] = quiet[part].start
		}
	}
	starts, err := probe.Starts(ctx, likely)
	for part, start := range starts {
		_, isAborted, err := abortstall.AbortedBatchAt(ctx, pr.tc, leader, part, start)
		if err != nil { // retention may have removed the batch
			continue
		}
		state := windowState{acquired: quiet[part].acquired, start: start}
		if isAborted && !abortstall.DeliversAborted(ctx, pr.settings) {
			state.waiting = lasts[part] + 1
		}
		states[part] = state
	}
	return states, err
}

// windowsChecked stores the results of a check, and takes step 5. It reports whether some partition needs another check for that.
func (pr *protocol) windowsChecked(leader int32, states windowStates) (needsConfirmation bool) {
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	for part, state := range states {
		p := pr.partitions[partitionKey{part.TopicID, part.Index}]
		if isOutdated := p == nil || p.node.id != leader || p.window.hasRecords; isOutdated {
			continue
		}
		isConfirmed := state.waiting > 0 && state == p.window.windowState
		p.window.windowState = state
		if isConfirmed {
			pr.reportStall(p)
			continue
		}
		p.window.err = nil
		needsConfirmation = needsConfirmation || state.waiting > 0
	}
	return needsConfirmation
}

// reportStall passes a stall to the next Poll, and logs it the first time. mu is held.
func (pr *protocol) reportStall(p *sharePartition) {
	err := fmt.Errorf("a bug in Kafka has stalled the share group at offset %d, which is in a long aborted transaction; "+
		"stop all members, run `ktxn unstall %s %s --partition %d`, and start them again", p.window.start, shellWord(pr.group), p.topic, p.key.partition)
	if p.window.err == nil {
		pr.log.Log(kgo.LogLevelError, "a partition delivers no more records", "group", pr.group, "topic", p.topic, "partition", p.key.partition, "err", err)
	}
	p.window.err = err
	pr.partitionErrs = append(pr.partitionErrs, PartitionError{p.topic, p.key.partition, err})
	pr.wakeWaiters()
}

var plainWord = regexp.MustCompile(`^[\w.:/-]+$`)

// shellWord quotes a group's name if a shell would split or expand it.
func shellWord(name string) string {
	if plainWord.MatchString(name) {
		return name
	}
	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}

// stallError returns the report of some stalled partition, or nil. mu is held.
func (pr *protocol) stallError() error {
	for _, p := range pr.partitions {
		if p.window.err != nil {
			return errPartition(p.topic, p.key.partition, p.window.err)
		}
	}
	return nil
}
