package hanging

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/request"
)

// Scope selects the transactions of a scan.
type Scope struct {
	Topics []string // all, if there is no Group either
	Group  string   // adds its offsets and the topics that it reads

	Partition *int32
	Offset    *int64

	// OlderThan omits younger transactions, unless they need a marker.
	OlderThan time.Duration
	// SearchFor limits the search for markers in other partitions.
	SearchFor time.Duration
}

// Gap is a part of the scope that could not be examined.
type Gap struct {
	Topic      string  // empty if the gap is not about one topic
	Partitions []int32 // none: all
	Reason     string
}

// Report is the result of a scan.
type Report struct {
	Findings []*Finding // sorted by partition and offset
	Gaps     []Gap
	Examined int // partitions
	// OldestOmitted is the age of the oldest open transaction that OlderThan has omitted, or 0.
	OldestOmitted time.Duration

	TransactionVersion int16 // set if there are findings
}

const concurrentReads = 8

// scan is one run of [Cluster.Scan].
type scan struct {
	*Cluster
	Scope
	Report
	failed map[Partition]error
	group  groupOffsets
}

// Scan changes nothing. Its requests grow with the number of brokers and findings, and by two for
// every 500 partitions.
func (c *Cluster) Scan(ctx context.Context, scope Scope) (Report, error) {
	s := &scan{Cluster: c, Scope: scope, failed: make(map[Partition]error)}
	parts, err := s.resolve(ctx)
	if err != nil {
		return Report{}, err
	}
	s.classify(ctx, s.findOpen(ctx, parts))
	s.dropEnded(ctx)
	s.readFirstBatches(ctx)
	s.dropOtherGroups()
	s.Findings = slices.DeleteFunc(s.Findings, func(f *Finding) bool { return f.Cause == Unidentified && s.isYoung(f.Since()) })
	if len(s.Findings) > 0 {
		bounded, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		if s.TransactionVersion, err = s.nc.TransactionVersion(bounded); err != nil {
			return Report{}, fmt.Errorf("reading the transaction version: %w", err)
		}
	}
	for _, f := range s.Findings {
		f.preTV2 = s.TransactionVersion < 2
	}
	s.findEvidence(ctx)
	s.dropEnded(ctx)
	if ctx.Err() != nil {
		return Report{}, context.Cause(ctx)
	}
	s.Examined = len(parts) - len(s.failed)
	s.reportFailed()
	return s.Report, nil
}

// resolve returns the partitions in the scope.
func (s *scan) resolve(ctx context.Context) (parts []Partition, _ error) {
	names := s.Topics
	if s.Group != "" {
		read, err := s.groupTopics(ctx)
		if err != nil {
			return nil, err
		}
		names = slices.Concat(names, read)
	}
	if s.Group == "" || len(names) > 0 {
		loaded, err := s.load(ctx, names...)
		if err != nil {
			return nil, err
		}
		if len(names) == 0 {
			s.noteHiddenTopics(ctx)
		}
		names = slices.Sorted(slices.Values(loaded))
	}
	for _, name := range names {
		switch err := s.topics[name].err; {
		case errors.Is(err, kerr.TopicAuthorizationFailed):
			s.Gaps = append(s.Gaps, Gap{Topic: name, Reason: "missing READ ACL on the topic"})
		case errors.Is(err, kerr.UnknownTopicOrPartition):
			s.Gaps = append(s.Gaps, Gap{Topic: name, Reason: "the topic does not exist"})
		case err != nil:
			s.Gaps = append(s.Gaps, Gap{Topic: name, Reason: err.Error()})
		case s.Partition != nil:
			parts = append(parts, Partition{name, *s.Partition})
		default:
			parts = append(parts, s.partitionsOf(name)...)
		}
	}
	if s.Group != "" {
		return s.addGroupOffsets(ctx, parts)
	}
	return parts, nil
}

// noteHiddenTopics adds a gap if the principal may not describe every topic, which Metadata then omits silently.
func (s *scan) noteHiddenTopics(ctx context.Context) {
	unused := rand.Text()
	if _, err := s.load(ctx, unused); err == nil && errors.Is(s.topics[unused].err, kerr.TopicAuthorizationFailed) {
		s.Gaps = append(s.Gaps, Gap{Reason: "any topics that this principal may not describe; name the topics, or grant READ on all"})
	}
}

// findOpen returns the open transactions. Comparing the ends first needs only DESCRIBE, and spares
// most leaders a list of all their producers.
func (s *scan) findOpen(ctx context.Context, parts []Partition) map[Partition][]producer {
	ends := s.listOffsets(ctx, parts, request.Latest, request.ReadUncommitted)
	stable := s.listOffsets(ctx, sortedKeys(ends.values), request.Latest, request.ReadCommitted)
	blocked := slices.DeleteFunc(sortedKeys(stable.values), func(p Partition) bool { return stable.values[p] >= ends.values[p] })
	open := s.describeProducers(ctx, blocked, func(p producer) bool {
		return hasOpenTxn(p) && (s.Offset == nil || *s.Offset == p.CurrentTxnStartOffset)
	})
	for p, err := range open.errs {
		if errors.Is(err, kerr.TopicAuthorizationFailed) {
			open.errs[p] = errors.New("a transaction is open there, but examining it needs the READ ACL on the topic")
		}
	}
	s.fail(ends.errs, stable.errs, open.errs)
	return open.values
}

func (s *scan) fail(errs ...map[Partition]error) {
	for _, byPartition := range errs {
		maps.Copy(s.failed, byPartition)
	}
}

func (s *scan) classify(ctx context.Context, open map[Partition][]producer) {
	var ids []int64
	for _, producers := range open {
		for _, p := range producers {
			ids = append(ids, p.ProducerID)
		}
	}
	if len(ids) == 0 {
		return
	}
	all := s.findOwners(ctx, ids)
	for in, producers := range open {
		for _, p := range producers {
			if f := s.newFinding(in, p, all); f.Owner == nil || f.NeedsMarker() || !s.isYoung(f.Owner.Began) {
				s.Findings = append(s.Findings, f)
			} else {
				s.OldestOmitted = max(s.OldestOmitted, time.Since(f.Owner.Began).Abs())
			}
		}
	}
	slices.SortFunc(s.Findings, func(a, b *Finding) int { return cmp.Or(a.compare(b.Partition), cmp.Compare(a.Offset, b.Offset)) })
}

// isYoung is false for a time far in the future, so that a wrong clock cannot hide a transaction.
func (s *scan) isYoung(began time.Time) bool { return time.Since(began).Abs() < s.OlderThan }

// dropEnded removes the findings that their partitions no longer have open.
func (s *scan) dropEnded(ctx context.Context) {
	parts := make([]Partition, 0, len(s.Findings))
	for _, f := range s.Findings {
		parts = append(parts, f.Partition)
	}
	open := s.describeProducers(ctx, slices.Compact(parts), hasOpenTxn)
	s.fail(open.errs)
	s.Findings = slices.DeleteFunc(s.Findings, func(f *Finding) bool { return !slices.ContainsFunc(open.values[f.Partition], f.isTxnOf) })
}

func (f *Finding) isTxnOf(p producer) bool {
	return p.ProducerID == f.ProducerID && p.CurrentTxnStartOffset == f.Offset
}

func (s *scan) readFirstBatches(ctx context.Context) {
	var reads errgroup.Group
	reads.SetLimit(concurrentReads)
	for _, f := range s.Findings {
		reads.Go(func() error {
			f.firstErr = s.readFirstBatch(ctx, f)
			return nil
		})
	}
	_ = reads.Wait() // they return no error
}

// reportFailed adds one gap for each topic and reason.
func (s *scan) reportFailed() {
	index := make(map[[2]string]int)
	for _, p := range sortedKeys(s.failed) {
		key := [2]string{p.Topic, fmt.Sprint(s.failed[p])}
		if _, has := index[key]; !has {
			index[key], s.Gaps = len(s.Gaps), append(s.Gaps, Gap{Topic: key[0], Reason: key[1]})
		}
		gap := &s.Gaps[index[key]]
		gap.Partitions = append(gap.Partitions, p.Index)
	}
}
