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

// member is a process with a share consumer, a session and a producer. One goroutine makes all of its calls.
type member struct {
	*process
	g        *shareGroup
	consumer *shareconsumer.Consumer
	session  *txnsession.Session
	producer *producer.Producer

	isCareful  bool // it makes no more mistakes
	hasErred   bool // it has made a mistake, or was slow
	polls      int
	deliveries []*delivery
	closed     time.Time
}

func (g *shareGroup) newMember() *member {
	m := g.newMemberWith(txnsession.TransactionTimeout(shareTimeout))
	var err error
	m.producer, err = producer.For(m.session)
	require.NoError(g, err)
	return m
}

// newMemberWith returns a member that has no producer yet.
func (g *shareGroup) newMemberWith(sessionOpts ...txnsession.Opt) *member {
	m := &member{process: g.newProcess("member"), g: g}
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
	if g.oneIn(4) {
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
	for range 2 + m.g.intN(4) {
		m.handle(m.poll(6 * time.Second))
	}
	if m.isCareful || m.errs("close early", 3) {
		return
	}
	m.isCareful = true
	if slices.ContainsFunc(m.deliveries, (*delivery).isForgotten) {
		m.pollFor(m.g.reportDelay()+time.Second, func() bool { return false })
	}
}

// sweep finishes the orders that the other members have left.
func (m *member) sweep() {
	defer m.close()
	m.isCareful = true
	m.pollFor(shareTimeout, func() bool { return len(m.g.unfinishedOrders()) == 0 })
	m.handle(m.poll(time.Second)) // a finished order must not be finished again
}

func (m *member) pollFor(d time.Duration, isDone func() bool) {
	for end := time.Now().Add(d); time.Now().Before(end) && !isDone(); {
		m.handle(m.poll(time.Until(end)))
	}
}

func (m *member) close() {
	if m.closed.IsZero() {
		m.closed = time.Now()
		m.isCareful = true
		m.did("Close", m.consumer.Close(m.patiently()))
	}
}

func (m *member) poll(wait time.Duration) []*delivery {
	if !m.closed.IsZero() {
		return nil
	}
	m.polls++
	polled, err := m.consumer.Poll(m.within(wait), 1+m.g.intN(5))
	if !errors.Is(err, context.DeadlineExceeded) {
		assert.NoError(m.g, err)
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

func (m *member) handle(ds []*delivery) {
	switch {
	case len(ds) == 0:
	case !m.isCareful && m.g.sometimes("mark outside a transaction", 3):
		m.markEach(ds)
	default:
		m.transact(ds)
	}
	for _, d := range ds {
		d.left = time.Now()
	}
}

func (m *member) work() {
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
	mayBeDeferredRelease := status == kgo.AckRelease && d.isFinished()
	if !mayBeDeferredRelease {
		d.contradicted = time.Now()
	}
	m.consumer.MarkAcks(status, d.Record)
}

// transact bills the orders. After an error it does what the documentation says: it aborts, and releases them.
func (m *member) transact(ds []*delivery) {
	if !assert.NoError(m.g, m.session.Begin(m.patiently())) {
		return
	}
	err := m.billAndAcknowledge(ds)
	if err == nil {
		err = m.session.Commit(m.patiently())
	}
	if m.did("the transaction is over", err) {
		for _, d := range ds {
			d.isBilled, d.isAckCommitted = true, d.isInTransaction
			if d.isAckCommitted && d.contradicted.IsZero() && m.closed.IsZero() && m.errs("release after the commit", 12) {
				m.contradict(d)
			}
		}
		return
	}
	assert.NoError(m.g, m.session.Abort(m.patiently()))
	if errors.Is(err, errRollback) {
		return
	}
	for _, d := range ds {
		d.hasFailedWithErr = true
		d.Ack(kgo.AckRelease)
	}
}

func (m *member) billAndAcknowledge(ds []*delivery) error {
	acknowledgesFirst := m.g.oneIn(2)
	if acknowledgesFirst {
		if err := m.acknowledge(ds); err != nil {
			return err
		}
	}
	m.work()
	for _, d := range ds {
		m.producer.Produce(m.patiently(), &kgo.Record{Topic: billsTopic, Value: []byte(d.bill)}, func(*kgo.Record, error) {})
	}
	if !acknowledgesFirst {
		if m.errs("abort before acknowledging", 5) {
			return errRollback
		}
		if err := m.acknowledge(ds); err != nil {
			return err
		}
	}
	if d := pick(m.g.dice, ds...); d.isInTransaction && m.errs("release or reject after accepting in a transaction", 5) {
		m.contradict(d)
	}
	if m.errs("close in a transaction", 12) {
		m.close()
	}
	if m.errs("abort after acknowledging", 6) {
		return errRollback
	}
	return nil
}

func (m *member) acknowledge(ds []*delivery) error {
	ds = slices.DeleteFunc(slices.Clone(ds), func(*delivery) bool { return m.errs("omit an acknowledgement", 8) })
	var acks []shareconsumer.Ack
	for _, d := range ds {
		if d.isRejected = m.g.sometimes("reject in a transaction", 6); d.isRejected {
			acks = append(acks, shareconsumer.Reject(d.Record)...)
		} else {
			acks = append(acks, shareconsumer.Accept(d.Record)...)
		}
	}
	err := m.consumer.AcknowledgeTransactionally(m.patiently(), m.session, acks...)
	for _, d := range ds {
		d.isInTransaction = m.did(fmt.Sprint("acknowledged order ", d.order), err)
	}
	return err
}
