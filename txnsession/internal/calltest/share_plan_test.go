package calltest_test

import (
	"fmt"
	"time"
)

// plan is what the writer and the committer will do with a prepared claim.
type plan struct {
	writer   writerRole
	pace     pace // empty if the writer ends the transaction
	ending   ending
	isPooled bool // the writer's session belongs to a pool
}

func (p plan) String() string {
	return fmt.Sprint(p.writer, "; ", p.pace, "; ", p.ending.call, "; pooled ", p.isPooled)
}

// writerRole is what a member does after Prepare.
type writerRole string

const (
	writerEnds   writerRole = "the writer ends the transaction"
	writerWaits  writerRole = "the writer waits and calls Complete"
	writerLeaves writerRole = "the writer closes or releases the session and polls on"
	writerDies   writerRole = "the writer dies"
)

var writerRoles = []writerRole{writerEnds, writerWaits, writerLeaves, writerDies}

// pace is when the committer acts.
type pace string

const (
	committerIsQuick pace = "the committer is quick"
	committerIsSlow  pace = "the committer is slower than the locks"
	committerForgets pace = "the committer forgets the transaction"
)

var paces = []pace{committerIsQuick, committerIsSlow, committerForgets}

// drawPlan draws any plan. Callers replace the parts that their program rules out, and then call drawEnding.
func (g *shareGroup) drawPlan() plan {
	p := plan{writer: pick(g.dice, writerEnds, writerEnds, writerEnds, writerWaits, writerWaits, writerLeaves, writerLeaves, writerLeaves, writerDies)}
	p.isPooled = g.oneIn(3)
	if p.writer != writerEnds {
		p.pace = pick(g.dice, committerIsQuick, committerIsQuick, committerIsSlow, committerIsSlow, committerIsSlow, committerForgets)
	}
	return p
}

// drawEnding returns a call that suits the rest of the plan.
func (g *shareGroup) drawEnding(p plan, mayAbort bool) ending {
	if p.pace == committerForgets {
		return timeoutEnding
	}
	candidates := committerEndings
	if p.writer == writerEnds {
		candidates = writerEndings
	}
	for {
		e := pick(g.dice, candidates...)
		suitsWriter := !e.needsStoppedWriter || p.writer != writerWaits
		suitsOrders := e.commits || mayAbort
		if suitsWriter && suitsOrders {
			return e
		}
	}
}

// drawDelay returns how long a committer that does not forget the transaction takes to decide.
func (g *shareGroup) drawDelay(p pace) time.Duration {
	if p == committerIsSlow {
		return pick(g.dice, lockDuration+2*time.Second, 5*lockDuration/2, 4*lockDuration)
	}
	return pick(g.dice, 0, 10*time.Millisecond, 500*time.Millisecond)
}
