package sharesink_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

// login provides a client's credentials, and keeps its warnings.
type login struct {
	failure   func() (plain.Auth, error)
	isFailing atomic.Bool
	log       testkit.Log
}

func (l *login) auth(context.Context) (plain.Auth, error) {
	if l.isFailing.Load() {
		return l.failure()
	}
	return plain.Auth{User: "user", Pass: "secret"}, nil
}

// lastWait returns the last warning that output waits, or "" if there is none.
func (l *login) lastWait() string {
	lines := l.log.Lines("unable to look up an output topic; its records wait")
	if len(lines) == 0 {
		return ""
	}
	return lines[len(lines)-1]
}

func (l *login) client(k *kit) *netclient.Client {
	k.Helper()
	dial := k.network().Dial
	nc, err := netclient.New(kgo.SeedBrokers(k.emb.ListenAddrs()...), kgo.Dialer(dial), kgo.SASL(plain.Plain(l.auth)), kgo.WithLogger(&l.log))
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	return nc
}

func oldPassword() (plain.Auth, error) { return plain.Auth{User: "user", Pass: "old"}, nil }

var requireSASL = txntest.Superuser("PLAIN", "user", "secret")

// The task waits for its output and returns the error as text, so any failed promise would reject its batch.
func TestFirstOutputWaitsWhileLoginsFail(t *testing.T) {
	const records = 20
	for cause, failure := range map[string]func() (plain.Auth, error){
		kerr.SaslAuthenticationFailed.Message: oldPassword,
		"no token":                            func() (plain.Auth, error) { return plain.Auth{}, errors.New("no token") },
	} {
		t.Run(cause, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				l := &login{failure: failure}
				var putRecords atomic.Int64
				k.produce(records)
				w := k.run(l.client(k), k.atLeastOnce(), only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
					if putRecords.Load() == 0 {
						l.isFailing.Store(true)
					}
					putRecords.Add(int64(len(rs)))
					results := make(chan error, len(rs))
					for _, r := range rs {
						tc.Produce(ctx, &kgo.Record{Topic: k.out, Value: r.Value}, func(_ *kgo.Record, err error) { results <- err })
					}
					for range rs {
						if err := <-results; err != nil {
							return errors.New(err.Error())
						}
					}
					return nil
				}}))
				select {
				case err := <-w.done:
					require.Fail(k, "the worker has ended", "%v", err)
				case <-time.After(3 * time.Minute):
				}
				require.Empty(k, k.records(k.out))
				require.Contains(k, l.lastWait(), cause)

				l.isFailing.Store(false)
				k.eventually(func() bool { return len(k.records(k.out)) >= records }, "the output is written")
				require.NoError(k, w.stop())
				require.EqualValues(k, records, putRecords.Load(), "no Put is repeated")
				for i, r := range k.records(k.out) {
					require.Equal(k, fmt.Sprint(i), string(r.Value))
				}
				k.nothingLeft()
			}, requireSASL)
		})
	}
}

// Each time kgo fails the waiting records, its buffer has room. Later records must not take that room.
func TestProduceBlocksWhileAFullBufferOfFirstOutputWaits(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		l := &login{failure: oldPassword}
		nc := l.client(k)
		limit := nc.KgoClient().OptValue(kgo.MaxBufferedRecords).(int64)
		outputs := limit + 10
		var produced atomic.Int64
		k.produce(1)
		w := k.run(nc, k.atLeastOnce(), only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, _ []*shareconsumer.Record) error {
			l.isFailing.Store(true)
			for i := range outputs {
				tc.Produce(ctx, &kgo.Record{Topic: k.out, Value: fmt.Append(nil, i)}, nil)
				produced.Add(1)
			}
			return nil
		}}))
		k.eventually(func() bool { return l.lastWait() != "" }, "the output waits")
		time.Sleep(time.Second) // the bubble's clock
		require.Equal(k, limit, produced.Load())

		l.isFailing.Store(false)
		k.eventually(func() bool { return produced.Load() == outputs }, "Put continues")
		require.NoError(k, w.stop())
		written := k.records(k.out)
		require.Len(k, written, int(outputs))
		for i, r := range written {
			require.Equal(k, fmt.Sprint(i), string(r.Value))
		}
	}, requireSASL)
}

func TestWorkerStopsWhileItsFirstOutputWaits(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		l := &login{failure: oldPassword}
		k.produce(1)
		w := k.run(l.client(k), k.atLeastOnce(), only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			l.isFailing.Store(true)
			return k.mirror(ctx, tc, rs)
		}}))
		k.eventually(func() bool { return l.lastWait() != "" }, "the output waits")
		_ = w.stop() // it fails the test if Run does not return
		require.Empty(k, k.records(k.out))
	}, requireSASL)
}

func TestWrongCredentialsEndTheWorker(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		l := &login{failure: oldPassword}
		l.isFailing.Store(true)
		require.ErrorIs(k, k.run(l.client(k), cfg, only(&task{put: k.mirror})).wait(), kerr.SaslAuthenticationFailed)
	}, requireSASL)
}
