package hanging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

// Scope selects the transactions of a scan.
type Scope struct {
	Topics []string // the topics to scan; all topics if both Topics and Group are empty
	Group  string   // adds its offsets and the topics that it reads; without it, Topics include their groups' offsets

	// Partition, if set, limits the scan to one partition of the only topic, without its groups' offsets.
	Partition *int32
	// Offset, if set, limits the scan to transactions that begin at this offset.
	Offset *int64

	// OlderThan omits younger transactions, unless they need a marker.
	OlderThan time.Duration
	// SearchFor limits the search for markers in other partitions.
	SearchFor time.Duration
}

// Gap is a part of the scope that could not be examined.
type Gap struct {
	Topic      string  // empty if the gap is not about one topic
	Partitions []int32 // empty if the gap covers all of the topic's partitions
	Reason     string
}

// Examined is what a scan has covered.
type Examined struct {
	Partitions int
	Topics     []string
	Groups     []string // the groups whose offsets were queried
	// Except is what ACLs may have hidden. It is no Gap, because nothing shows that it exists, and a principal
	// with just its application's ACLs would never get a complete scan.
	Except []string
}

// Report is the result of a scan.
type Report struct {
	Findings []*Finding // sorted by partition and offset
	Gaps     []Gap
	Examined Examined
	// OldestOmitted is the age of the oldest open transaction that OlderThan has omitted, or 0.
	OldestOmitted time.Duration

	TransactionVersion int16 // set if there are findings
}

const concurrentReads = 8

var errNeedsRead = errors.New("examining it needs the READ ACL on the topic")

// scan is one run of [Cluster.Scan].
type scan struct {
	*Cluster
	Scope
	Report
	failed map[Partition]error

	groups     pendingOffsets     // the groups in the scope; nil if the scope is the whole cluster or one partition
	forOffsets map[Partition]bool // the partitions that are scanned only for the sake of groups
}

// Scan reports the open transactions in a scope, and what it could not examine. It changes nothing.
// Its requests grow with the number of brokers and findings, and by a few for
// every 500 partitions or groups.
func (c *Cluster) Scan(ctx context.Context, scope Scope) (Report, error) {
	s := &scan{Cluster: c, Scope: scope, failed: make(map[Partition]error), forOffsets: make(map[Partition]bool)}
	parts, err := s.resolve(ctx)
	if err != nil {
		return Report{}, err
	}
	s.classify(ctx, s.findOpen(ctx, parts))
	s.dropEnded(ctx)
	s.readFirstBatches(ctx)
	s.dropOtherGroups()
	s.Findings = slices.DeleteFunc(s.Findings, func(f *Finding) bool { return f.Cause == Unidentified && s.omitIfYoung(f, f.Since()) })
	if len(s.Findings) > 0 {
		bounded, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		s.TransactionVersion, err = s.nc.TransactionVersion(bounded)
		if err != nil {
			return Report{}, fmt.Errorf("reading the transaction version: %w", err)
		}
	}
	for _, f := range s.Findings {
		f.preTV2 = s.TransactionVersion < 2
	}
	s.checkUnreadableOffsets(ctx)
	s.findEvidence(ctx)
	s.dropEnded(ctx)
	if ctx.Err() != nil {
		return Report{}, context.Cause(ctx)
	}
	s.reportExamined(parts)
	s.reportFailed()
	return s.Report, nil
}

// resolve returns the partitions in the scope.
func (s *scan) resolve(ctx context.Context) (parts []Partition, _ error) {
	names := s.Topics
	readsTopics := false
	if s.Group != "" {
		read, err := s.groupTopics(ctx)
		if err != nil {
			return nil, err
		}
		names = slices.Concat(names, read)
		readsTopics = len(read) > 0
	}
	if s.Group == "" || len(names) > 0 {
		loaded, err := s.load(ctx, names...)
		if err != nil {
			return nil, err
		}
		if len(s.Topics) == 0 {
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
	switch {
	case s.Group != "":
		if err := s.findNamedGroup(ctx, parts, readsTopics); err != nil {
			return nil, err
		}
	case len(s.Topics) > 0 && len(parts) > 0 && s.Partition == nil:
		s.findGroupsOf(ctx, parts)
	default:
		return parts, nil
	}
	return s.addOffsets(ctx, parts)
}

// noteHiddenTopics reports the topics that ACLs may have removed from the cluster's or the group's list.
func (s *scan) noteHiddenTopics(ctx context.Context) {
	const hidden = "any topics that this principal may not describe"
	if err := s.seesAll(ctx, topicResource); errors.Is(err, errMayNotDescribe) && s.Group == "" {
		s.Gaps = append(s.Gaps, Gap{Reason: fmt.Sprintf("%s (%v); name the topics, or grant READ on all", hidden, err)})
	} else if err != nil {
		s.Examined.Except = append(s.Examined.Except, hidden)
	}
}

// findOpen returns the open transactions. Comparing offsets first needs only DESCRIBE, and spares
// most leaders a list of all their producers.
//
// The last stable offset is never below the start offset. Once all records are deleted, it therefore equals
// the end although a transaction is open, which blocks the next record.
func (s *scan) findOpen(ctx context.Context, parts []Partition) map[Partition][]producer {
	ends := s.listOffsets(ctx, parts, request.Latest, request.ReadUncommitted)
	stable := s.listOffsets(ctx, sortedKeys(ends.values), request.Latest, request.ReadCommitted)
	starts := s.listOffsets(ctx, sortedKeys(stable.values), request.Earliest, request.ReadUncommitted)
	isBlocked := func(p Partition) bool { return stable.values[p] < ends.values[p] }
	isEmptied := func(p Partition) bool { return starts.values[p] > 0 && starts.values[p] >= stable.values[p] }
	suspects := slices.DeleteFunc(sortedKeys(starts.values), func(p Partition) bool { return !isBlocked(p) && !isEmptied(p) })
	open := s.describeProducers(ctx, suspects, func(p producer) bool {
		return hasOpenTxn(p) && (s.Offset == nil || *s.Offset == p.CurrentTxnStartOffset)
	})
	for p, err := range open.errs {
		switch {
		case !errors.Is(err, kerr.TopicAuthorizationFailed):
		case isBlocked(p):
			open.errs[p] = fmt.Errorf("a transaction is open there, but %w", errNeedsRead)
		default:
			open.errs[p] = fmt.Errorf("all records there were deleted, so %w", errNeedsRead)
		}
	}
	s.fail(ends.errs, stable.errs, starts.errs, open.errs)
	return open.values
}

// fail records the errors of partitions that could not be examined.
func (s *scan) fail(errs ...map[Partition]error) {
	for _, byPartition := range errs {
		maps.Copy(s.failed, byPartition)
	}
}

// classify looks up the owners of the open transactions, and adds a finding for each transaction that
// OlderThan does not omit.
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
			f := s.newFinding(in, p, all)
			mayBeOmitted := f.Owner != nil && !f.NeedsMarker()
			isOmitted := mayBeOmitted && s.omitIfYoung(f, f.Owner.Began)
			if !isOmitted {
				s.Findings = append(s.Findings, f)
			}
		}
	}
	slices.SortFunc(s.Findings, func(a, b *Finding) int { return cmp.Or(a.compare(b.Partition), cmp.Compare(a.Offset, b.Offset)) })
}

// omitIfYoung reports whether a transaction is younger than OlderThan, and if so updates OldestOmitted for a
// partition that may hold something of the scope.
// It returns false for a time far in the future, so that a wrong clock cannot hide a transaction.
func (s *scan) omitIfYoung(f *Finding, began time.Time) bool {
	age := time.Since(began).Abs()
	if age < s.OlderThan && s.mayHoldScope(f.Partition) {
		s.OldestOmitted = max(s.OldestOmitted, age)
	}
	return age < s.OlderThan
}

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

// reportExamined fills in Examined.
// It counts a partition of __consumer_offsets only if it has something of the scope.
func (s *scan) reportExamined(parts []Partition) {
	e := &s.Examined
	stores := make(map[Partition]bool) // the partitions that store the examined groups' offsets
	groups := slices.Collect(maps.Keys(s.groups))
	for _, f := range s.Findings {
		if s.forOffsets[f.Partition] && f.Group != "" {
			groups = append(groups, f.Group)
		}
	}
	slices.Sort(groups)
	for _, group := range slices.Compact(groups) {
		if in := s.storeOf(group); s.failed[in] == nil {
			e.Groups = append(e.Groups, group)
			stores[in] = true
		}
	}
	parts = slices.DeleteFunc(parts, func(p Partition) bool {
		isOutsideScope := s.forOffsets[p] && !stores[p]
		return s.failed[p] != nil || isOutsideScope
	})
	e.Partitions = len(parts)
	e.Topics = topicsOf(slices.DeleteFunc(parts, func(p Partition) bool { return s.forOffsets[p] }))
}

// reportFailed adds one gap for each topic and reason.
func (s *scan) reportFailed() {
	index := make(map[[2]string]int)
	for _, p := range sortedKeys(s.failed) {
		key := [2]string{p.Topic, fmt.Sprint(s.failed[p])}
		if _, has := index[key]; !has {
			index[key] = len(s.Gaps)
			s.Gaps = append(s.Gaps, Gap{Topic: key[0], Reason: key[1]})
		}
		gap := &s.Gaps[index[key]]
		gap.Partitions = append(gap.Partitions, p.Index)
	}
}
