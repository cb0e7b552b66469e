package txnsession_test

import (
	"context"
	"sync"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

const forever = faultnet.Forever

func (k *kit) inject(key kmsg.Key, a faultnet.Action, times int, code int16) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Action: a, Times: times, Code: code})
}

// rewrite applies edit to the responses for an API key.
func (k *kit) rewrite(key kmsg.Key, times int, edit func(kmsg.Request, kmsg.Response)) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Action: faultnet.Rewrite, Times: times, Edit: edit})
}

// until returns a context that ends, as by its deadline, once a fault has met n requests:
// the last of them is written, and those before it have failed. A time could end it before
// the first one is sent.
func (k *kit) until(inj *faultnet.Injection, n int) context.Context {
	ctx, cancel := context.WithCancelCause(k.Ctx())
	go func() {
		_ = inj.WaitHits(ctx, n)
		cancel(context.DeadlineExceeded)
	}()
	return ctx
}

// leaveUnresolved has s commit, and the context end without a response. The coordinator gets
// the request if the fault is CutAfter, and never does if it is CutBefore.
func (k *kit) leaveUnresolved(s *txnsession.Session, fault faultnet.Action) {
	k.Helper()
	cut := k.inject(kmsg.EndTxn, fault, forever, 0)
	defer cut.Remove()
	err := s.Commit(k.until(cut, 2))
	require.True(k, txnsession.IsOutcomeUnknown(err), "%v", err)
}

// state has the coordinator describe the transaction of an ID so.
func (k *kit) state(id, state string, producerID int64, epoch int16) *faultnet.Injection {
	return k.rewrite(kmsg.DescribeTransactions, forever, func(_ kmsg.Request, r kmsg.Response) {
		states := r.(*kmsg.DescribeTransactionsResponse).TransactionStates
		for i := range states {
			if st := &states[i]; st.TransactionalID == k.id(id) {
				st.ErrorCode, st.State, st.ProducerID, st.ProducerEpoch = 0, state, producerID, epoch
			}
		}
	})
}

// owned has the coordinator say that another session has the ID.
func (k *kit) owned(id string) { k.state(id, "Ongoing", 1000, 0) }

// initsOf returns the InitProducerId requests of an ID that were written.
func (k *kit) initsOf(id string) []faultnet.Request {
	var inits []faultnet.Request
	for _, r := range k.Net.Log() {
		if r.Key != int16(kmsg.InitProducerID) {
			continue
		}
		if req, err := r.Decode(); err == nil && *req.(*kmsg.InitProducerIDRequest).TransactionalID == k.id(id) {
			inits = append(inits, r)
		}
	}
	return inits
}

// ended returns a context that has ended.
func ended() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

// heldContext stops the call that gets it where that makes a context of its own from it.
type heldContext struct {
	context.Context
	once        *sync.Once
	at, proceed chan struct{}
}

func hold(ctx context.Context) heldContext {
	return heldContext{ctx, new(sync.Once), make(chan struct{}), make(chan struct{})}
}

func (c heldContext) Done() <-chan struct{} {
	c.once.Do(func() {
		close(c.at)
		<-c.proceed
	})
	return c.Context.Done()
}

// queue starts a call while another one holds the slot, and returns once it waits for
// that one.
func queue(ctx context.Context, call func(context.Context) error) <-chan error {
	held := hold(ctx)
	close(held.proceed)
	done := make(chan error, 1)
	go func() { done <- call(held) }()
	select {
	case <-held.at:
	case err := <-done:
		done <- err
	}
	return done
}
