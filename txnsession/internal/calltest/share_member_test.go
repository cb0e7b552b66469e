package calltest_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// member is a process with a share consumer and a session. One goroutine makes all of its calls.
type member struct {
	*process
	g        *shareGroup
	consumer *shareconsumer.Consumer
	session  *txnsession.Session

	releasesOnAbort bool
	mustBeQuiet     bool // it belongs to a correct program

	spare  *txnsession.Session // the latest session outside the pool for a transaction that is prepared, or nil
	pool   *txnsession.Pool    // for such transactions, or nil
	claims []*preparedClaim    // those that it has handed off

	isCareful  bool // it makes no more mistakes
	hasErred   bool // it has made a mistake, or was slow
	hasDied    bool
	wasSecond  bool // a Prepare has failed because another member had committed an order
	polls      int
	deliveries []*delivery
	closed     time.Time

	stale       [][]*delivery // the batches that it has handled
	emptyPolls  []time.Time   // when a Poll returned no record
	disruptions []period      // in which it may lose locks, whatever it calls
}

func (g *shareGroup) newMember() *member {
	return g.newMemberWith(0, txnsession.TransactionTimeout(shareTimeout))
}

// newMemberWith returns a member whose recorded fetches have the given latency.
func (g *shareGroup) newMemberWith(fetchLatency time.Duration, sessionOpts ...txnsession.Opt) *member {
	m := &member{process: g.newProcess("member"), g: g}
	g.acquisitions.watch(m.process, fetchLatency)
	opts := []shareconsumer.Opt{shareconsumer.Topics(ordersTopic), shareconsumer.MaxWait(5 * time.Second)}
	if g.mechanism == claimLog {
		opts = append(opts, shareconsumer.ClaimLog(claimsTopic))
	}
	if g.autoRenews {
		opts = append(opts, shareconsumer.AutoRenew())
	}
	if g.oneIn(2) {
		opts = append(opts, shareconsumer.MaxRecords(3), shareconsumer.MaxRecordsStrict())
	}
	m.releasesOnAbort = g.oneIn(4)
	if m.releasesOnAbort {
		opts = append(opts, shareconsumer.ReleaseOnAbort())
	}
	var err error
	m.consumer, err = shareconsumer.New(m.client, groupName, opts...)
	require.NoError(g, err)
	m.session, err = txnsession.New(m.client, m.name, sessionOpts...)
	require.NoError(g, err)
	m.closers = append(m.closers, m.session.Close, m.consumer.Close)
	require.NoError(g, m.session.Initialize(m.patiently()))
	g.members = append(g.members, m)
	return m
}

func (m *member) patiently() context.Context { return m.within(shareTimeout) }

// errs reports whether the member makes the named mistake now.
func (m *member) errs(habit string, oneIn int) bool {
	if m.isCareful || !m.g.sometimes(habit, oneIn) {
		return false
	}
	m.did(habit, nil)
	m.hasErred = true
	return true
}

// run handles a few polls. Most members then keep polling until each of their mistakes must have been reported.
func (m *member) run() {
	defer m.close()
	for range m.g.drawPolls() {
		m.handle(m.poll(6 * time.Second))
	}
	if !m.closed.IsZero() || m.errs("close early", 3) {
		return
	}
	m.isCareful = true
	for m.hasUnsettledClaim() {
		m.handle(m.poll(settleDelay + time.Second))
	}
	if slices.ContainsFunc(m.deliveries, (*delivery).isForgotten) {
		m.pollFor(m.g.reportDelay()+time.Second, func() bool { return false })
	}
}

// sweep finishes the orders that the other members have left.
func (m *member) sweep() {
	defer m.close()
	m.isCareful = true
	m.pollFor(shareTimeout+preparedTimeout, func() bool { return len(m.g.unfinishedOrders()) == 0 })
	m.handle(m.poll(time.Second)) // a finished order must not be finished again
}

func (m *member) pollFor(d time.Duration, isDone func() bool) {
	for end := time.Now().Add(d); time.Now().Before(end) && !isDone(); {
		m.handle(m.poll(time.Until(end)))
	}
}

func (m *member) close() {
	if m.closed.IsZero() {
		m.noteClosed()
		m.did("Close", m.consumer.Close(m.patiently()))
		m.checkConsumerErr(shareconsumer.ErrClosed)
	}
}

// noteClosed keeps the time at which the consumer was first closed or killed.
func (m *member) noteClosed() {
	if m.closed.IsZero() {
		m.closed = time.Now()
		m.isCareful = true
	}
}

func (m *member) poll(wait time.Duration) []*delivery {
	if !m.closed.IsZero() {
		return nil
	}
	m.polls++
	polled, err := m.consumer.Poll(m.within(wait), m.drawBatchSize())
	if m.g.operator != nil && asksForDecision(err) {
		m.g.operator.recoverUnseenDrops(err)
		polled, err = m.consumer.Poll(m.within(wait), m.drawBatchSize())
	}
	if !errors.Is(err, context.DeadlineExceeded) {
		assert.NoError(m.g, err)
	}
	m.checkConsumerErr(nil)
	if len(polled.Records) == 0 {
		m.emptyPolls = append(m.emptyPolls, time.Now())
	}
	var ds []*delivery
	for _, r := range polled.Records {
		order, err := strconv.Atoi(string(r.Value))
		assert.NoError(m.g, err)
		d := &delivery{Record: r, member: m, poll: m.polls, order: order, polled: time.Now(), lockExpires: r.AcquisitionDeadline()}
		d.bill = fmt.Sprint(m.name, " bill ", len(m.deliveries))
		m.did(fmt.Sprint("Poll returned order ", order, ", delivery ", r.DeliveryCount()), nil)
		m.deliveries, ds = append(m.deliveries, d), append(ds, d)
	}
	return ds
}

// drawPolls returns how often a member polls. One that hands off polls more, to draw enough of the many plans.
func (g *shareGroup) drawPolls() int {
	if g.handsOff {
		return 4 + g.intN(4)
	}
	return 2 + g.intN(4)
}

// drawBatchSize returns a smaller size in a member that hands off, so that the orders last for its polls.
func (m *member) drawBatchSize() int {
	if m.g.handsOff && !m.isCareful {
		return 1 + m.g.intN(2)
	}
	return 1 + m.g.intN(5)
}

func (m *member) handle(ds []*delivery) {
	switch {
	case len(ds) == 0:
		return
	case !m.isCareful && m.g.sometimes("rewind instead of billing", 6):
		m.work()
		m.rewind(ds)
	case !m.isCareful && m.g.sometimes("mark outside a transaction", 3):
		m.markEach(ds)
	case !m.isCareful && m.g.handsOff && !m.g.oneIn(4):
		m.billAndHandOff(ds)
	default:
		m.transact(ds)
	}
	m.mayRewind("rewind a batch that is handled", ds)
	for _, d := range ds {
		d.left = time.Now()
	}
	m.stale = append(m.stale, ds)
}

func (m *member) work() {
	if len(m.stale) > 0 {
		m.mayRewind("rewind a stale batch", pick(m.g.dice, m.stale...))
	}
	if m.errs("work slowly", 4) {
		testkit.Pause(pick(m.g.dice, lockDuration+2*time.Second, 3*lockDuration))
	}
}

func (m *member) markEach(ds []*delivery) {
	m.work()
	for _, d := range ds {
		if m.errs("omit a mark", 5) {
			continue
		}
		m.markOne(d, pick(m.g.dice, kgo.AckAccept, kgo.AckAccept, kgo.AckRelease, kgo.AckReject))
		if d.mark == kgo.AckAccept && m.errs("release or reject after an accepting mark", 4) {
			m.contradict(d)
		}
	}
}

func (m *member) markOne(d *delivery, status kgo.AckStatus) {
	m.did(fmt.Sprint("marked order ", d.order, " with ", status), nil)
	d.mark = status
	d.Ack(status)
}

func (m *member) contradict(d *delivery) {
	status := kgo.AckRelease
	if !d.isRejected && m.g.oneIn(2) {
		status = kgo.AckReject
	}
	switch {
	case status != kgo.AckRelease:
		d.contradicted = time.Now()
	case !d.isFinished(): // otherwise it may be a deferred release, which needs no warning
		d.isReleased = true
	}
	m.consumer.MarkAcks(status, d.Record)
}

// transact bills the orders. After an error it does what the documentation says: it aborts, and releases them.
func (m *member) transact(ds []*delivery) {
	if !assert.NoError(m.g, m.session.Begin(m.patiently())) {
		return
	}
	err := m.billAndAcknowledge(m.session, ds)
	if err == nil {
		m.tryToPrepare(ds)
		err = m.session.Commit(m.patiently())
	}
	if m.did("the transaction is over", err) {
		noteBilled(ds)
		for _, d := range ds {
			if d.isAckCommitted() && d.contradicted.IsZero() && m.closed.IsZero() && m.errs("release after the commit", 12) {
				m.contradict(d)
			}
		}
		return
	}
	assert.NoError(m.g, m.session.Abort(m.patiently()))
	m.releaseAfter(err, ds)
}

// tryToPrepare may call Prepare where it must be rejected. That is harmless, so it does not count as a mistake.
func (m *member) tryToPrepare(ds []*delivery) {
	if m.g.mechanism == claimLog {
		return
	}
	isInTransaction := func(d *delivery) bool { return d.isInTransaction }
	hasBrokerAcks := slices.ContainsFunc(ds, isInTransaction)
	if m.g.seen.note("Prepare was rejected with KIP-1289", hasBrokerAcks && m.g.oneIn(4)) {
		m.checkPrepareIsRejected(m.patiently(), m.session)
	}
}

// releaseAfter releases or rewinds the orders of an aborted transaction, unless the member has chosen to abort it.
func (m *member) releaseAfter(err error, ds []*delivery) {
	if errors.Is(err, errRollback) {
		return
	}
	rewinds := m.g.oneIn(2)
	hasReleased := slices.ContainsFunc(ds, func(d *delivery) bool { return d.isReleased })
	for _, d := range ds {
		d.hasFailedWithErr = true
		d.hasFailedByRelease = hasReleased
		if !rewinds {
			m.markOne(d, kgo.AckRelease)
		}
	}
	if rewinds {
		m.rewind(ds)
	}
}

func (m *member) billAndAcknowledge(s *txnsession.Session, ds []*delivery) error {
	bills, err := producer.For(s)
	if err != nil {
		return err
	}
	acknowledgesFirst := m.g.oneIn(2)
	if acknowledgesFirst {
		if err := m.acknowledge(s, ds); err != nil {
			return err
		}
	}
	m.work()
	for _, d := range ds {
		bills.Produce(m.patiently(), &kgo.Record{Topic: billsTopic, Value: []byte(d.bill)}, func(*kgo.Record, error) {})
	}
	if !acknowledgesFirst {
		if m.errs("abort before acknowledging", 5) {
			return errRollback
		}
		if err := m.acknowledge(s, ds); err != nil {
			return err
		}
	}
	if d := pick(m.g.dice, ds...); d.isInTransaction && m.errs("release or reject after accepting in a transaction", 5) {
		m.contradict(d)
	}
	if m.errs("close in a transaction", 12) {
		m.close()
	}
	m.mayRewind("rewind in a transaction", ds)
	if m.errs("abort after acknowledging", 6) {
		return errRollback
	}
	return nil
}

func (m *member) acknowledge(s *txnsession.Session, ds []*delivery) error {
	ds = slices.DeleteFunc(slices.Clone(ds), func(*delivery) bool { return m.errs("omit an acknowledgement", 8) })
	var acks []shareconsumer.Ack
	for _, d := range ds {
		if d.isRejected = m.g.sometimes("reject in a transaction", 6); d.isRejected {
			acks = append(acks, shareconsumer.Reject(d.Record)...)
		} else {
			acks = append(acks, shareconsumer.Accept(d.Record)...)
		}
	}
	err := m.consumer.AcknowledgeTransactionally(m.patiently(), s, acks...)
	for _, d := range ds {
		d.isInTransaction = m.did(fmt.Sprint("acknowledged order ", d.order), err)
	}
	return err
}
