package scheduler_test

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// execute runs one command:
//
//	new WIRING [concurrency=N] [max-records=N] [max-bytes=N] [max-ranges=N] [batch-wait=DURATION] [no-dead-letters]
//	assign|revoke|suspend|lose TOPIC...
//	rejoin|pause|resume|stop|status
//	fetched [a0 a1/KEY a2..5 a@NEXT]... [more] [error] [old-epoch] [old-rewind] [leader-epoch=N] [next-to-last|last]
//	        [round-trip=DURATION] [log-end=N] [crowded]
//	return RECORD [OPTION]...     finishes the call that starts with RECORD; see options.resultOf
//	join RECORD
//	flushed                       allows writing ahead of the commit
//	offsets-added                 leaves only EndTxn of the commit
//	done [OPTION]...              finishes the operation; see options.outcomeOf
//	locks [expiring=RECORDS] [returned=RECORDS]
//	peeked RECORD
//	wait DURATION
//	run DURATION [verbose] [OPTION]...   waits, and finishes all calls and operations
func (s *script) execute(command string, args []string) {
	opts := parseOptions(args)
	switch command {
	case "new":
		s.reset(wiring(args[0]), opts)
	case "assign":
		s.assign(args)
	case "revoke", "suspend":
		s.step(scheduler.Revoking{Partitions: s.partitions(args), Suspend: command == "suspend"})
	case "lose":
		s.step(scheduler.Lost{Partitions: s.partitions(args)})
	case "rejoin":
		s.step(scheduler.Rejoined{})
	case "pause":
		s.step(scheduler.Pause{})
	case "resume":
		s.step(scheduler.Resume{})
	case "stop":
		s.step(scheduler.Stop{})
	case "status":
		s.printStatus()
	case "fetched":
		s.fetched(args, opts)
	case "return":
		s.finishCall(s.callOf(args[0]), opts)
	case "join":
		s.step(scheduler.JoinRequested[*record]{Call: s.callOf(args[0])})
	case "flushed":
		s.step(scheduler.Flushed{})
	case "offsets-added":
		s.step(scheduler.OffsetsAdded{})
	case "done":
		s.finishOperation(opts)
	case "locks":
		s.step(scheduler.CheckLocks[*record]{LockOf: opts.lockOf})
	case "peeked":
		r := s.parseRecords(args[0])[0]
		s.step(scheduler.Peeked[*record]{Record: r.Value, Offset: r.Offset})
	case "wait":
		s.wait(s.duration(args[0]), nil)
	case "run":
		s.wait(s.duration(args[0]), opts)
	default:
		s.require(false, "unknown command")
	}
}

func (s *script) duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	s.require(err == nil, "invalid duration")
	return d
}

// durationOf returns the value of an option, or 0 if it is absent.
func (s *script) durationOf(opts options, name string) time.Duration {
	if !opts.has(name) {
		return 0
	}
	return s.duration(strings.Join(opts[name], ""))
}

func (s *script) reset(w wiring, opts options) {
	cfg := w.config()
	cfg.Concurrency = opts.number("concurrency", cfg.Concurrency)
	cfg.MaxRecords = opts.number("max-records", cfg.MaxRecords)
	cfg.MaxBytes = int64(opts.number("max-bytes", int(cfg.MaxBytes)))
	cfg.BatchWait = s.durationOf(opts, "batch-wait")
	cfg.DeadLetters = !opts.has("no-dead-letters")
	if n := opts.number("max-ranges", 0); n > 0 {
		cfg.FitsGaps = func(o scheduler.Offset) bool { return len(o.Finished.Ranges) <= n }
	}
	*s = script{
		t: s.t, line: s.line, out: s.out, sched: scheduler.New(cfg), now: start,
		ids: make(map[string]scheduler.PartitionID), rewinds: make(map[string]int), finished: make(map[string]scheduler.Finished),
	}
	s.step(scheduler.Tick{})
}

func (s *script) assign(topics []string) {
	var e scheduler.Assigned
	for _, topic := range topics {
		s.ids[topic] = scheduler.PartitionID{Topic: topic, Epoch: s.ids[topic].Epoch + 1}
		e.Partitions = append(e.Partitions, scheduler.Offset{Partition: s.ids[topic], Finished: s.finished[topic]})
	}
	s.step(e)
}

func (s *script) partitions(topics []string) (ids []scheduler.PartitionID) {
	for _, topic := range topics {
		ids = append(ids, s.ids[topic])
	}
	return ids
}

var recordsPattern = regexp.MustCompile(`^([a-z])(\d+)(?:\.\.(\d+))?(?:/([a-z]))?$`)

func (s *script) parseRecords(text string) (recs []scheduler.Record[*record]) {
	m := recordsPattern.FindStringSubmatch(text)
	s.require(m != nil, "invalid records")
	first, _ := strconv.ParseInt(m[2], 10, 64)
	last, _ := strconv.ParseInt(m[3], 10, 64)
	for offset := first; offset <= max(first, last); offset++ {
		e := &entry{topic: m[1], offset: offset}
		if m[4] != "" {
			e.key = rune(m[4][0])
		}
		recs = append(recs, fetchedRecord(&delivery{entry: e}, recordSize))
	}
	return recs
}

func (s *script) fetched(args []string, opts options) {
	s.require(s.fetching, "no fetch is in progress")
	e := scheduler.Fetched[*record]{More: opts.has("more"), Turnover: !opts.has("more"), RoundTrip: s.durationOf(opts, "round-trip")}
	e.IsCrowded = opts.has("crowded")
	if opts.has("error") {
		e.Failure = &scheduler.Failure{Op: "poll", Err: errBroker}
	}
	for _, arg := range args {
		if !strings.ContainsAny(arg, "0123456789") || strings.Contains(arg, "=") {
			continue
		}
		topic := arg[:1]
		if n := len(e.Batches); n == 0 || e.Batches[n-1].Partition.Topic != topic {
			id := scheduler.PartitionID{Topic: topic, Epoch: s.ids[topic].Epoch}
			e.Batches = append(e.Batches, batch{Partition: id, Rewinds: s.rewinds[topic], Dropped: opts.has("dropped")})
		}
		b := &e.Batches[len(e.Batches)-1]
		b.Delivery = opts.delivery()
		b.End = int64(opts.number("log-end", 0))
		if opts.has("old-epoch") {
			b.Partition.Epoch = s.ids[topic].Epoch - 1
		}
		if opts.has("old-rewind") {
			b.Rewinds = s.rewinds[topic] - 1
		}
		if _, next, ok := strings.Cut(arg, "@"); ok {
			b.Next.Offset, _ = strconv.ParseInt(next, 10, 64)
			continue
		}
		for _, r := range s.parseRecords(arg) {
			r.LeaderEpoch = int32(opts.number("leader-epoch", 0))
			b.Records = append(b.Records, r)
		}
		b.Next.Offset = b.Records[len(b.Records)-1].Offset + 1
		e.PartBytes = max(e.PartBytes, int64(len(b.Records))*int64(b.Records[0].Size))
	}
	s.fetching = false
	s.step(e)
}

// options holds the arguments "name" and "name=value,value".
type options map[string][]string

func parseOptions(args []string) options {
	opts := make(options)
	for _, arg := range args {
		name, values, ok := strings.Cut(arg, "=")
		if opts[name] = nil; ok {
			opts[name] = strings.Split(values, ",")
		}
	}
	return opts
}

func (o options) has(name string) bool {
	_, ok := o[name]
	return ok
}

// names reports whether an option lists a record or its topic. One without a list names all records.
func (o options) names(name string, r *record) bool {
	values, ok := o[name]
	return ok && (values == nil || slices.Contains(values, r.String()) || slices.Contains(values, r.topic))
}

func (o options) number(name string, otherwise int) int {
	if n, err := strconv.Atoi(strings.Join(o[name], "")); err == nil {
		return n
	}
	return otherwise
}

// resultOf applies the options fail[=RECORDS] (with retriable or culprit), fatal, output=BYTES and
// reject|retry|requeue|remove[=RECORDS]. "except=RECORDS" exempts records from fail.
func (o options) resultOf(c *call) (res result) {
	if o.has("fatal") {
		return fatal()
	}
	for _, r := range c.Records {
		if o.names("fail", r) && !o.names("except", r) {
			res = failed("handle", scheduler.Retry, errHandler)
			if res.Retriable = o.has("retriable"); o.has("culprit") {
				res.Culprit = r
			}
			return res
		}
		for v, name := range verdicts {
			if o.names(name, r) {
				mark(&res, r, scheduler.Verdict(v))
			}
		}
	}
	if o.has("retry") {
		res.Failure = &scheduler.Failure{Op: "put", Err: errHandler}
	}
	res.OutputBytes = int64(o.number("output", 0))
	return res
}

// fails reports whether a call or its output fails.
func (o options) fails(c *call) bool {
	return o.resultOf(c).Undo || slices.ContainsFunc(c.Records, func(r *record) bool { return o.names("bad-output", r) })
}

// outcomeOf applies the options aborted, unknown, ends, bad-output[=RECORDS], bad-letter=RECORDS,
// finished=RECORDS and, for a release, last=RECORDS.
func (o options) outcomeOf(operation scheduler.Action) (e done) {
	switch a := operation.(type) {
	case scheduler.Release[*record]:
		e.Result.Mark.Verdict = scheduler.Remove
		for _, r := range a.Records {
			if o.names("last", r.Record) {
				e.Result.Notice = lastDeliveryNotice()
				mark(&e.Result, r.Record, scheduler.Reject)
			}
		}
	case commit:
		for _, c := range a.Calls {
			for _, r := range c.Rejected {
				if o.names("bad-letter", r.Record) {
					return done{Outcome: scheduler.Aborted, Result: letterRejected()}
				}
				if o.names("finished", r.Record) {
					e.Outcome, e.Result.Mark.Verdict, e.Result.Corrected = scheduler.Aborted, scheduler.Requeue, true
					mark(&e.Result, r.Record, scheduler.Remove)
				}
			}
			if slices.ContainsFunc(c.Accepted, func(r *record) bool { return o.names("bad-output", r) }) {
				return done{Outcome: scheduler.Aborted, Result: outputRejected()}
			}
		}
	}
	if o.has("aborted") || o.has("unknown") {
		e = done{Outcome: scheduler.Aborted, Result: failed("commit", scheduler.Requeue, errBroker)}
		e.Result.Failure.Ends = o.has("ends")
	}
	if o.has("unknown") {
		e.Outcome = scheduler.Unknown
	}
	return e
}

func (o options) delivery() scheduler.Delivery {
	switch {
	case o.has("next-to-last"):
		return scheduler.NextToLast
	case o.has("last"):
		return scheduler.Last
	}
	return scheduler.Early
}

func (o options) lockOf(r *record) scheduler.Lock {
	switch {
	case o.names("expiring", r):
		return scheduler.Expiring
	case o.names("returned", r):
		return scheduler.Returned
	}
	return scheduler.Held
}
