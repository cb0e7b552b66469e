package once

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
)

// jobEnv is the environment variable that passes a worker process its job.
const jobEnv = "KTXN_ONCE_JOB"

// job is what a worker's process needs to know. The last release's worker reads it too; see upgrade.go.
type job struct {
	Seeds       []string
	Worker      int
	NoClaimLog  bool
	AutoRenew   bool
	Role        role
	Loop        Group
	Records     int
	Concurrency int
	Gaps        bool
	Table       bool
	Bursts      bool
	HaltAt      point // the first order, which is in effect before the worker has a record
	// HandlerTimeout determines the loop's transaction timeout.
	HandlerTimeout time.Duration
}

// point is a place in a transaction where a worker can halt. Without a claim log, nothing happens
// between afterClaim and beforeCommit.
type point string

const (
	nowhere      point = "at random"
	afterPoll    point = "after the poll"
	afterOutput  point = "after the output"
	afterClaim   point = "after the claim"
	beforeCommit point = "just before the commit"
	afterCommit  point = "between commit and acknowledgement"
	// Only a worker that hands off reaches these. Its beforeCommit is inside Prepare.
	afterPrepare point = "between Prepare and the hand-off"
	afterHandOff point = "after the hand-off"
	// inTransaction is where a loop has written its output and its offsets or its claim. With
	// concurrent calls, it may have written only some of its output.
	inTransaction point = "with an open transaction"
	// betweenWrites is where a loop has written to a partition on the victim, and has another record for it.
	betweenWrites point = "between two writes to a partition"
	// inOutage is no place. While it is in effect, a loop's handler fails, and another worker holds its batch.
	inOutage point = "in an outage"
)

// event is what a worker reports, as a line of JSON on its stdout.
type event struct {
	Counter    Counter // incremented by N
	N          int
	Delivery   int32  // the highest delivery count in a transaction
	Overlap    int    // the most handler calls that have run concurrently
	HaltedWith string // the value of a record that the worker holds
	ProducerID *int64 // of the transaction in which the worker is about to halt
	Warning    string // a library warning, without its key-value pairs
	Log        string
	HandOff    *handOff
	HandOffEnd *handOffEnd
}

// IsWorker reports whether [Run] has started this process. It must then call [Work].
func IsWorker() bool { return os.Getenv(jobEnv) != "" }

// Work is the main function of a worker process, and returns its exit code. The worker exits
// when its stdin is closed, so it does not outlive the run.
func Work() int {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var j job
	err := json.Unmarshal([]byte(os.Getenv(jobEnv)), &j)
	c := &control{haltAt: cmp.Or(j.HaltAt, nowhere), handOffs: make(chan handOff, 1)}
	c.changed = sync.NewCond(&c.mu)
	go func() {
		for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
			c.receive(orders.Bytes())
		}
		c.order(nowhere)
		cancel()
	}()
	if err == nil {
		work := copyRecords
		switch {
		case j.Loop != "":
			work = runLoop
		case j.Role == commitsHandOffs:
			work = runCommitter
		}
		err = work(ctx, j, c)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// control is a worker's connection with the run. It is the logger of the worker's clients too.
type control struct {
	mu      sync.Mutex
	changed *sync.Cond
	haltAt  point
	halted  bool // a goroutine has reached haltAt
	// handOffs has the committer's work. A waiting worker gets its hand-off back here once it has ended.
	handOffs chan handOff
}

// receive handles a line from the run, which is a hand-off in JSON or else a point to halt at.
func (c *control) receive(line []byte) {
	var h handOff
	if json.Unmarshal(line, &h) == nil {
		c.handOffs <- h
		return
	}
	c.order(point(line))
}

func (c *control) order(haltAt point) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.haltAt, c.halted = haltAt, false
	c.changed.Broadcast()
}

func (c *control) ordered() point {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.haltAt
}

// reach blocks for as long as the run tells the worker to halt at this point. Only the first
// of several concurrent calls reports it, since the run receives one report per order.
func (c *control) reach(at point, held *kgo.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.haltAt == at && !c.halted {
		c.halted = true
		c.report(event{HaltedWith: string(held.Value)})
	}
	for c.haltAt == at {
		c.changed.Wait()
	}
}

// waitOutOutage blocks during an outage, as a worker does that retries its batch.
func (c *control) waitOutOutage() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.haltAt == inOutage {
		c.report(event{Counter: failedInOutage, N: 1})
		c.changed.Wait()
	}
}

func (*control) report(e event) {
	_ = json.NewEncoder(os.Stdout).Encode(e) // fails only when the run has ended
}

// OnRetry counts the markers that the library has written again.
func (c *control) OnRetry(r netclient.Retry) {
	if r.Key == int16(kmsg.WriteTxnMarkers) {
		c.report(event{Counter: repairs, N: 1})
	}
}

// OnBrokerWrite counts the registrations of partitions.
func (c *control) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	if key == int16(kmsg.AddPartitionsToTxn) && err == nil {
		c.report(event{Counter: registrations, N: 1})
	}
}

// Level enables warnings and errors.
func (*control) Level() kgo.LogLevel { return kgo.LogLevelWarn }

// Log reports a warning of the library.
func (c *control) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	if level <= kgo.LogLevelWarn {
		c.report(event{Warning: msg, Log: fmt.Sprintf("%v %s %v", level, msg, keyvals)})
	}
}
