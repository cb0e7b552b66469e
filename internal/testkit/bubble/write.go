package bubble

import (
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// Order returns a record for the topic orders.
func Order(value string) *kgo.Record { return &kgo.Record{Topic: "orders", Value: []byte(value)} }

// NewSession returns a session that is closed after the test.
func (e *Env) NewSession(id string, opts ...txnsession.Opt) *txnsession.Session {
	session, err := txnsession.New(e.Client, id, opts...)
	require.NoError(e.T, err)
	e.T.Cleanup(func() { _ = session.Close(e.T.Context()) }) // fails if the test fenced it
	return session
}

// Initialized is NewSession, followed by Initialize.
func (e *Env) Initialized(id string, opts ...txnsession.Opt) *txnsession.Session {
	session := e.NewSession(id, opts...)
	require.NoError(e.T, session.Initialize(e.T.Context()))
	return session
}

// Begin opens a transaction, writes values to orders and returns the producer.
func (e *Env) Begin(session *txnsession.Session, values ...string) *producer.Producer {
	p, err := producer.For(session, toOrders)
	require.NoError(e.T, err)
	require.NoError(e.T, session.Begin(e.T.Context()))
	for _, v := range values {
		require.NoError(e.T, p.ProduceSync(e.T.Context(), kgo.StringRecord(v)).FirstErr())
	}
	return p
}

// BeginWithKgo returns a kgo client whose open transaction has written "old" to orders.
func (e *Env) BeginWithKgo(id string) *kgo.Client {
	old := e.Kgo(kgo.TransactionalID(id))
	require.NoError(e.T, old.BeginTransaction())
	require.NoError(e.T, old.ProduceSync(e.T.Context(), Order("old")).FirstErr())
	return old
}

// Write commits values to orders in one transaction.
func (e *Env) Write(values ...string) {
	session := e.Initialized("input")
	e.Begin(session, values...)
	require.NoError(e.T, session.Commit(e.T.Context()))
}

// Produce writes records without a transaction.
func (e *Env) Produce(records ...*kgo.Record) {
	cl := e.Kgo()
	defer cl.Close()
	require.NoError(e.T, cl.ProduceSync(e.T.Context(), records...).FirstErr())
}

// WriteKeyed writes the value once for each key, without a transaction and with a batch for each record.
func (e *Env) WriteKeyed(topic, value string, keys ...string) {
	cl := e.Kgo()
	defer cl.Close()
	for _, key := range keys {
		record := &kgo.Record{Topic: topic, Key: []byte(key), Value: []byte(value)}
		require.NoError(e.T, cl.ProduceSync(e.T.Context(), record).FirstErr())
	}
}

// StartAtEarliest makes a share group read what its topics already have.
func (e *Env) StartAtEarliest(group string) {
	e.configure(group, map[string]string{"share.auto.offset.reset": "earliest"})
}

// SetUpShareGroup creates the claim log ktxn-claims, and makes a share group read the committed records of its
// topics from the beginning.
func (e *Env) SetUpShareGroup(group string) {
	require.NoError(e.T, shareconsumer.CreateClaimLog(e.T.Context(), e.Client, "ktxn-claims", nil))
	e.configure(group, map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"})
}

func (e *Env) configure(group string, settings map[string]string) {
	require.NoError(e.T, shareconsumer.SetGroupConfig(e.T.Context(), e.Client, group, settings))
}

var toOrders = kgo.DefaultProduceTopic("orders")
