package scorecard_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// reader is what processes the input of a badWorkload.
type reader string

const (
	consumerLoop  reader = "consumer"
	shareLoop     reader = "share"
	uniqueSink    reader = "sink-unique" // its table has a primary key, so a repeated Put fails
	appendingSink reader = "sink-append" // a repeated Put duplicates its records
)

const (
	lettersTopic = "letters"
	// The input reaches beyond the broker's window of 2,000 records.
	badRunRecords, recordsPerSecond = 3000, 100
	// The outage begins once the first bad record has filled that window.
	outageFrom, outageUntil = 28 * time.Second, 208 * time.Second
	// A run that takes badRunLimit has stalled.
	badRunLimit = 65 * time.Minute
	// settleTime is how long the last bad records may outlast the good ones.
	settleTime = 5 * time.Minute
)

// badRun is one execution of a badWorkload. It is also the database of the handler or task.
type badRun struct {
	badWorkload

	t       *testing.T
	cluster *txntest.Cluster
	began   time.Time

	mu        sync.Mutex
	writes    map[int]int // by ID
	lastNew   time.Time   // when a record was last written for the first time
	discarded int         // or dead-lettered
}

func measureBadRecords(t *testing.T, w badWorkload) (s badScores) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &badRun{badWorkload: w, t: t, writes: make(map[int]int)}
		r.cluster = txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, inputTopic, lettersTopic))
		run := r.newReader()
		r.began = time.Now()
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { assert.NoError(t, run(ctx)) })
		r.writeInput()
		for !r.isOver() {
			time.Sleep(time.Second) // the bubble's clock
		}
		cancel()
		running.Wait()
		s = r.scores()
	})
	return s
}

func (r *badRun) newReader() (run func(context.Context) error) {
	t, topics := r.t, []string{inputTopic}
	nc, err := netclient.New(slices.Concat(r.cluster.Opts(), []kgo.Opt{
		netclient.WithHooks(r), kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelError, nil)),
	})...)
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	source := txnloop.ConsumerGroup(groupName, topics)
	if r.reader != consumerLoop {
		settings := map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
		require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), nc, groupName, settings))
	}
	if r.isSink() {
		cfg := sharesink.Config{Group: groupName, Topics: topics, OnFatal: sharesink.RejectAndContinue, RetryFor: time.Minute}
		worker, err := sharesink.New(nc, cfg, func() sharesink.Task { return r })
		require.NoError(t, err)
		return worker.Run
	}
	if r.reader == shareLoop {
		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), nc, claimLog, nil))
		source = txnloop.ShareGroup(groupName, topics, shareconsumer.ClaimLog(claimLog))
	}
	handler := txnloop.Each(func(_ context.Context, tx *txnloop.Tx, rec *kgo.Record) error {
		if tx.IsProbe() {
			return r.check([]int{idInValue(rec)})
		}
		return r.insert([]int{idInValue(rec)})
	})
	loop, err := txnloop.New(nc, source, handler, txnloop.DeadLetters(lettersTopic), txnloop.ProbeAhead())
	require.NoError(t, err)
	return loop.Run
}

func (r *badRun) isSink() bool { return r.reader == uniqueSink || r.reader == appendingSink }

func (r *badRun) writeInput() {
	cl, err := kgo.NewClient(r.cluster.Opts()...)
	require.NoError(r.t, err)
	defer cl.Close()
	for first := 0; first < badRunRecords; first += recordsPerSecond {
		var recs []*kgo.Record
		for id := first; id < first+recordsPerSecond; id++ {
			rec := &kgo.Record{Topic: inputTopic, Key: []byte(strconv.Itoa(id)), Value: []byte(strconv.Itoa(id))}
			if r.pattern.hasOneKey && r.pattern.isBad(id) {
				rec.Key = []byte("bad")
			}
			recs = append(recs, rec)
		}
		require.NoError(r.t, cl.ProduceSync(r.t.Context(), recs...).FirstErr())
		time.Sleep(time.Second) // the bubble's clock
	}
}

func idInValue(rec *kgo.Record) int {
	id, _ := strconv.Atoi(string(rec.Value))
	return id
}

// check returns the error that the database has for a batch, whatever it has stored.
func (r *badRun) check(ids []int) error {
	switch age := time.Since(r.began); {
	case r.hasOutage && age >= outageFrom && age < outageUntil:
		return errors.New("connection refused")
	case slices.ContainsFunc(ids, r.pattern.isBad):
		return errors.New("value too long")
	}
	return nil
}

// insert writes all records or none.
func (r *badRun) insert(ids []int) error {
	if err := r.check(ids); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reader == uniqueSink && slices.ContainsFunc(ids, func(id int) bool { return r.writes[id] > 0 }) {
		return errors.New("duplicate key")
	}
	for _, id := range ids {
		if r.writes[id]++; r.writes[id] == 1 {
			r.lastNew = time.Now()
		}
	}
	return nil
}

func (*badRun) Start(context.Context, sharesink.TaskContext) error { return nil }
func (*badRun) Stop(context.Context) error                         { return nil }

func (r *badRun) Put(_ context.Context, recs []*shareconsumer.Record) error {
	var ids []int
	for _, rec := range recs {
		ids = append(ids, idInValue(rec.Record))
	}
	return r.insert(ids)
}

func (r *badRun) OnSinkCommit(c sharesink.Commit) { r.countDiscarded(c.Rejected) }
func (r *badRun) OnLoopCommit(c txnloop.Commit)   { r.countDiscarded(c.DeadLetters) }

func (r *badRun) countDiscarded(n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.discarded += n
}

func (r *badRun) badRecords() (n int) {
	for id := range badRunRecords {
		if r.pattern.isBad(id) {
			n++
		}
	}
	return n
}

func (r *badRun) isOver() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	isAllDone := len(r.writes)+r.discarded >= badRunRecords
	isSettled := len(r.writes) == badRunRecords-r.badRecords() && time.Since(r.lastNew) >= settleTime
	return isAllDone || isSettled || time.Since(r.began) >= badRunLimit
}

func (r *badRun) scores() (s badScores) {
	s.seconds = int(r.lastNew.Sub(r.began).Round(time.Second).Seconds())
	if time.Since(r.began) >= badRunLimit {
		s.seconds = int(badRunLimit.Seconds())
	}
	// A sink reports only how many records it has discarded. Any beyond the bad ones must have been good.
	s.badDropped = min(r.discarded, r.badRecords())
	s.goodDropped = r.discarded - s.badDropped
	for _, n := range r.writes {
		if n > 1 && r.isSink() { // the abort of a transaction takes back a loop's output
			s.twice++
		}
	}
	return s
}
