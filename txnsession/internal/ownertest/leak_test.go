package ownertest_test

import (
	"regexp"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// checkLeaks fails t if goroutines of its bubble outlive the pools, the netclients and the cluster. Call it before
// creating those, so that its cleanup runs last. It looks again after a minute, since a forgotten timer may start more.
//
// synctest also panics if goroutines remain, but does not name the seed. runtime.NumGoroutine would not do: it counts
// the whole process, and during a garbage collection also goroutines that have exited.
func checkLeaks(t *testing.T) {
	t.Helper()
	before := bubbleStacks()
	t.Cleanup(func() {
		for _, wait := range []time.Duration{0, time.Minute} {
			time.Sleep(wait) // the bubble's clock
			synctest.Wait()
			for id, stack := range bubbleStacks() {
				if _, isOld := before[id]; !isOld {
					t.Errorf("%s: a goroutine remains %v after everything was closed:\n%s", t.Name(), wait, stack)
				}
			}
		}
	})
}

var stackHeader = regexp.MustCompile(`^goroutine (\d+) .*synctest bubble (\d+)`)

// bubbleStacks returns the stacks of the goroutines in the caller's bubble, by goroutine ID.
func bubbleStacks() map[string]string {
	buf := make([]byte, 1<<20)
	all := string(buf[:runtime.Stack(buf, true)])
	ownBubble := stackHeader.FindStringSubmatch(all)[2] // the caller's stack comes first
	stacks := make(map[string]string)
	for stack := range strings.SplitSeq(all, "\n\n") {
		header := stackHeader.FindStringSubmatch(stack)
		if header != nil && header[2] == ownBubble {
			stacks[header[1]] = stack
		}
	}
	return stacks
}
