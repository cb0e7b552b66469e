package calltest_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// correctSeeds is the default number of seeds for each kind of correct program.
const correctSeeds = 40

// program is what the processes of a correct program share.
type program struct {
	*scene
	latency      time.Duration
	longestPause time.Duration
	producerOpts []kgo.ProducerOpt
	hasRoom      bool     // a producer's buffer is never full
	awaitsAborts bool     // it does not leave them to Pool.Release, which aborts in the background
	committer    *process // commits what inPool prepares; nil if the program does not call Pool.Prepare there

	sharing  sync.Mutex
	wanted   map[string]int    // how often a consumer must see each value
	contexts []context.Context // those that earlier transactions have left behind
}

// newProgram draws the options. Pauses add up, so longestPause must be far below the timeouts that apply.
func newProgram(s *scene, longestPause time.Duration) *program {
	p := &program{scene: s, longestPause: longestPause, hasRoom: true, wanted: make(map[string]int)}
	p.latency = pick(s.dice, 0, time.Millisecond, 5*time.Millisecond)
	p.producerOpts = []kgo.ProducerOpt{kgo.ProducerLinger(pick(s.dice, 0, 0, 20*time.Millisecond, 2*time.Second))}
	switch s.intN(4) {
	case 0:
		p.producerOpts = append(p.producerOpts, kgo.ManualFlushing())
	case 1:
		p.producerOpts = append(p.producerOpts, kgo.MaxBufferedRecords(2))
		p.hasRoom = false
	}
	return p
}

// start returns a new process, which must end with exit or crash.
func (p *program) start(role string) *process {
	started := p.newProcess(role)
	p.addLatency(started)
	return started
}

func (p *program) addLatency(to *process) {
	if p.latency > 0 {
		to.net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: p.latency})
	}
}

// think pauses for a round time, so that goroutines often wake together and race.
func (p *program) think() {
	const ms = time.Millisecond
	testkit.Pause(pick(p.dice, 0, 0, 0, ms, ms, 5*ms, 50*ms, p.longestPause))
}

// newRecords returns records that must be committed once, unless the program withdraws them.
func (p *program) newRecords(count int, topics ...string) []*kgo.Record {
	p.sharing.Lock()
	defer p.sharing.Unlock()
	records := make([]*kgo.Record, count)
	for i := range records {
		value := fmt.Sprint("record ", len(p.wanted))
		p.wanted[value] = 1
		records[i] = &kgo.Record{Topic: pick(p.dice, topics...), Key: []byte(value), Value: []byte(value)}
	}
	return records
}

// withdraw notes that the records must never be committed.
func (p *program) withdraw(records []*kgo.Record) {
	p.sharing.Lock()
	defer p.sharing.Unlock()
	for _, r := range records {
		p.wanted[string(r.Value)] = 0
	}
}

// exit closes everything in order, as after SIGTERM.
func (p *process) exit() {
	for _, closeOne := range slices.Backward(p.closers) {
		assert.NoError(p.scene, closeOne(p.ctx()), "Close in %s", p.name)
	}
	p.client.Close()
	p.crash()
}

// crash checks the log first, because a dead process would log nothing of what kill causes.
func (p *process) crash() {
	p.checkIsQuiet()
	p.kill()
}
