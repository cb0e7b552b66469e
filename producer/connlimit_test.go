package producer_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txntest"
)

// fullBroker is one broker with SASL, whose writes take 10 ms. After limit, new connections pass
// through a second network with faults of its own, while the old ones keep working.
type fullBroker struct {
	*testing.T

	cluster   *txntest.Cluster
	open      *faultnet.Net
	beyond    *faultnet.Net
	delays    []*faultnet.Injection
	nc        *netclient.Client
	producers []*producer.Producer

	mu         sync.Mutex
	isFull     bool
	acceptOne  time.Duration // if not 0, how often a full broker accepts a connection
	nextAccept time.Time
	roundTrip  time.Duration // of a dial beyond the limit
	conns      []net.Conn    // accepted, oldest first
	dials      int           // since limit
	dialErrors int           // that a hook has seen
	committed  int
}

func onFullBroker(t *testing.T, sessions int, test func(*fullBroker)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b := &fullBroker{T: t}
		b.cluster = txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "t"), txntest.Superuser("PLAIN", "user", "secret"))
		for _, nw := range []**faultnet.Net{&b.open, &b.beyond} {
			*nw = faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, b.cluster.Opts())))
			t.Cleanup((*nw).Close)
		}
		for _, key := range []kmsg.Key{kmsg.Produce, kmsg.EndTxn} {
			b.delays = append(b.delays, b.open.Inject(faultnet.Fault{
				Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: 10 * time.Millisecond,
			}))
		}
		var err error
		b.nc, err = b.cluster.NewClient(kgo.Dialer(b.dial), kgo.WithHooks(b))
		require.NoError(t, err)
		t.Cleanup(b.nc.Close)
		for i := range sessions {
			p, err := producer.NewTransactional(b.nc, strconv.Itoa(i))
			require.NoError(t, err)
			require.NoError(t, p.Initialize(t.Context()))
			require.NoError(t, b.transact(p))
			b.producers = append(b.producers, p)
		}
		test(b)
	})
}

func (b *fullBroker) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	b.mu.Lock()
	isFull, wait := b.isFull, time.Duration(0)
	if isFull {
		b.dials++
	}
	if isFull && b.acceptOne > 0 {
		wait = max(time.Until(b.nextAccept), 0)
		isFull, b.nextAccept = false, time.Now().Add(wait+b.acceptOne)
	}
	b.mu.Unlock()
	if isFull {
		time.Sleep(b.roundTrip) // the bubble's clock
		return b.beyond.Dial(ctx, network, addr)
	}
	if wait > 0 {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	conn, err := b.open.Dial(ctx, network, addr)
	if err == nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.conns = append(b.conns, conn)
	}
	return conn, err
}

func (b *fullBroker) OnBrokerConnect(_ kgo.BrokerMetadata, _ time.Duration, _ net.Conn, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil {
		b.dialErrors++
	}
}

func (b *fullBroker) limit() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isFull = true
}

func (b *fullBroker) transact(p *producer.Producer) error {
	ctx, cancel := context.WithTimeout(b.Context(), time.Minute)
	defer cancel()
	if err := p.Begin(ctx); err != nil {
		return err
	}
	if err := errors.Join(p.ProduceSync(ctx, &kgo.Record{Topic: "t"}).FirstErr(), p.Commit(ctx)); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.committed++
	return nil
}

// load has every producer commit once a second, and returns the duration of the slowest round.
func (b *fullBroker) load(rounds int) (slowest time.Duration) {
	for range rounds {
		began := time.Now()
		var g errgroup.Group
		for _, p := range b.producers {
			g.Go(func() error { return b.transact(p) })
		}
		require.NoError(b, g.Wait())
		slowest = max(slowest, time.Since(began))
		time.Sleep(time.Second) // the bubble's clock
	}
	records, err := b.cluster.ReadCommitted(b.Context(), "t")
	require.NoError(b, err)
	require.Len(b, records, b.committed)
	return slowest
}

func (b *fullBroker) injectBeyond(key kmsg.Key, action faultnet.Action, code int16) *faultnet.Injection {
	return b.beyond.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: action, Code: code})
}

var connectionLimits = map[string]func(*fullBroker){
	"hangs in the accept queue": func(b *fullBroker) { b.injectBeyond(kmsg.ApiVersions, faultnet.DelayRequest, 0) },
	"hangs in TCP or TLS":       func(b *fullBroker) { b.beyond.BlackholeAll() },
	"hangs in SASL":             func(b *fullBroker) { b.injectBeyond(kmsg.SASLAuthenticate, faultnet.Delay, 0) },
	"fails SASL": func(b *fullBroker) {
		b.injectBeyond(kmsg.SASLAuthenticate, faultnet.Answer, kerr.SaslAuthenticationFailed.Code)
	},
	"is closed":  func(b *fullBroker) { b.injectBeyond(kmsg.ApiVersions, faultnet.CutBefore, 0) },
	"is refused": func(b *fullBroker) { b.beyond.DownAll() },
	"is refused after a round trip": func(b *fullBroker) {
		b.roundTrip = time.Millisecond
		b.beyond.DownAll()
	},
	"waits its turn": func(b *fullBroker) { b.acceptOne = 3 * time.Second },
}

func TestTransactionsUseTheConnectionsThatWork(t *testing.T) {
	t.Parallel()
	for name, limit := range connectionLimits {
		t.Run("a new connection "+name, func(t *testing.T) {
			onFullBroker(t, 12, func(b *fullBroker) {
				limit(b)
				b.limit()
				require.Less(b, b.load(45), time.Second)
				b.mu.Lock()
				defer b.mu.Unlock()
				require.Positive(b, b.dials)
				require.Less(b, b.dials, 100, "of 1,080 requests")
			})
		})
	}
}

func TestLanesDoNotConnectInOrderToRefreshMetadata(t *testing.T) {
	t.Parallel()
	onFullBroker(t, 1, func(b *fullBroker) {
		connectionLimits["hangs in the accept queue"](b)
		b.limit()
		require.Less(b, b.load(11*60), time.Second, "kgo refreshes every 5 minutes by default")
	})
}

// firstUsedFor returns the oldest connection that has carried a request.
func (b *fullBroker) firstUsedFor(key kmsg.Key) net.Conn {
	log := b.open.Log()
	i := slices.IndexFunc(log, func(r faultnet.Request) bool { return r.Key == int16(key) })
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.conns[log[i].Conn-1]
}

func TestAClosedConnectionIsReplacedInTheBackground(t *testing.T) {
	t.Parallel()
	closings := map[string]func(*fullBroker, kmsg.Key){
		"while idle": func(b *fullBroker, key kmsg.Key) { require.NoError(b, b.firstUsedFor(key).Close()) },
		"before a response": func(b *fullBroker, key kmsg.Key) {
			for _, delay := range b.delays {
				delay.Remove() // the first matching fault applies
			}
			cut := b.open.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Action: faultnet.CutBefore})
			b.Cleanup(func() { require.Equal(b, 1, cut.Hits()) })
		},
	}
	for name, limit := range connectionLimits {
		for when, closeOne := range closings {
			for _, key := range []kmsg.Key{kmsg.Produce, kmsg.EndTxn} {
				t.Run(key.Name()+" "+when+", and the next "+name, func(t *testing.T) {
					onFullBroker(t, 3, func(b *fullBroker) {
						b.load(2)
						limit(b)
						b.limit()
						closeOne(b, key)
						b.producers = b.producers[:1]
						require.Less(b, b.load(3), 2*time.Second)
					})
				})
			}
		}
	}
}

// kgo closes the connections that a quiet period leaves idle, while their lanes stay open.
func TestReapedConnectionsAreReopenedInTheBackground(t *testing.T) {
	t.Parallel()
	onFullBroker(t, 4, func(b *fullBroker) {
		b.load(2)
		all := b.producers
		b.producers = all[:1]
		b.load(70)
		b.injectBeyond(kmsg.ApiVersions, faultnet.DelayRequest, 0)
		b.limit()
		b.producers = all
		require.Less(b, b.load(3), time.Second)
		b.mu.Lock()
		defer b.mu.Unlock()
		require.Positive(b, b.dials)
		require.Zero(b, b.dialErrors, "no dial has failed yet")
	})
}

func TestHangingConnectionsDoNotDelayClose(t *testing.T) {
	for name, limit := range connectionLimits {
		t.Run("a new connection "+name, func(t *testing.T) {
			onFullBroker(t, 12, func(b *fullBroker) {
				limit(b)
				b.limit()
				b.load(1)
				began := time.Now()
				b.nc.Close()
				synctest.Wait()
				require.Zero(b, time.Since(began))
				require.Zero(b, b.open.Conns()+b.beyond.Conns())
			})
		})
	}
}

func TestAFailedAuthenticationOfTheOnlyConnectionIsReported(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.Produce, kmsg.EndTxn} {
		onFullBroker(t, 1, func(b *fullBroker) {
			connectionLimits["fails SASL"](b)
			b.limit()
			require.NoError(b, b.firstUsedFor(key).Close())
			require.ErrorIs(b, b.transact(b.producers[0]), kerr.SaslAuthenticationFailed, key.Name())
		})
	}
}

func TestOpeningAConnectionTakesNoRequest(t *testing.T) {
	onFullBroker(t, 1, func(b *fullBroker) {
		time.Sleep(2 * time.Minute) // the bubble's clock
		b.load(1)
		var connsOfLanes []uint64
		log := b.open.Log()
		for _, r := range log {
			if key := kmsg.Key(r.Key); key == kmsg.Produce || key == kmsg.EndTxn {
				connsOfLanes = append(connsOfLanes, r.Conn)
			}
		}
		var sent []kmsg.Key
		for _, r := range log {
			if key := kmsg.Key(r.Key); slices.Contains(connsOfLanes, r.Conn) && key != kmsg.SASLHandshake && key != kmsg.SASLAuthenticate {
				sent = append(sent, key)
			}
		}
		require.Equal(b, []kmsg.Key{
			kmsg.ApiVersions, kmsg.InitProducerID, kmsg.ApiVersions, kmsg.Produce, kmsg.EndTxn,
			kmsg.ApiVersions, kmsg.Produce, kmsg.ApiVersions, kmsg.EndTxn,
		}, sent)
	})
}
