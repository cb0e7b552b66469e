package transport_test

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// feature makes brokers announce a finalized level, or not to have the feature if it is 0.
func feature(name string, level int16) func(*faultnet.Fault) {
	return edit(func(_ kmsg.Request, resp kmsg.Response) {
		r := resp.(*kmsg.ApiVersionsResponse)
		others := r.FinalizedFeatures[:0]
		for _, f := range r.FinalizedFeatures {
			if f.Name != name {
				others = append(others, f)
			}
		}
		r.FinalizedFeatures = others
		if level > 0 {
			f := kmsg.NewApiVersionsResponseFinalizedFeature()
			f.Name, f.MaxVersionLevel, f.MinVersionLevel = name, level, level
			r.FinalizedFeatures = append(r.FinalizedFeatures, f)
			r.FinalizedFeaturesEpoch = 1
		}
	})
}

// apiKey makes brokers announce a request in versions up to this one.
func apiKey(key, version int16) func(*faultnet.Fault) {
	return func(f *faultnet.Fault) {
		before := f.Edit
		f.Edit = func(req kmsg.Request, resp kmsg.Response) {
			if before != nil {
				before(req, resp)
			}
			r := resp.(*kmsg.ApiVersionsResponse)
			for i := range r.ApiKeys {
				if r.ApiKeys[i].ApiKey == key {
					r.ApiKeys[i].MaxVersion = version
					return
				}
			}
			k := kmsg.NewApiVersionsResponseApiKey()
			k.ApiKey, k.MaxVersion = key, version
			r.ApiKeys = append(r.ApiKeys, k)
		}
	}
}

func (e *env) announce(more ...func(*faultnet.Fault)) *faultnet.Injection {
	return e.fault(apiVersions, faultnet.Rewrite, append([]func(*faultnet.Fault){times(faultnet.Forever)}, more...)...)
}

func TestTransactionVersion(t *testing.T) {
	e := start(t)
	v, err := e.c.TransactionVersion(within(t), "id", false)
	require.NoError(t, err)
	require.Equal(t, int16(2), v)

	// The versions that the broker offers do not matter.
	e.announce(feature("transaction.version", 0))
	v, err = e.c.TransactionVersion(within(t), "id", true)
	require.NoError(t, err)
	require.Zero(t, v)
	v, err = e.c.TransactionVersion(within(t), "id", false)
	require.NoError(t, err)
	require.Zero(t, v, "the fresh response counts from now on")
}

func TestTransactionVersionUnderCaps(t *testing.T) {
	stable := func(key, v int16) *kversion.Versions {
		vs := kversion.Stable()
		vs.SetMaxKeyVersion(key, v)
		return vs
	}
	for name, tc := range map[string]struct {
		caps *kversion.Versions
		want int16
	}{
		"none":            {nil, 2},
		"Kafka 4.0":       {kversion.V4_0_0(), 2},
		"Kafka 3.9":       {kversion.V3_9_0(), 0},
		"Produce":         {stable(produce, 11), 0},
		"EndTxn":          {stable(endTxn, 4), 0},
		"TxnOffsetCommit": {stable(int16(kmsg.TxnOffsetCommit), 4), 0},
		"no EndTxn":       {stable(endTxn, -1), 0},
	} {
		t.Run(name, func(t *testing.T) {
			e := start(t, kgo.MaxVersions(tc.caps))
			v, err := e.c.TransactionVersion(within(t), "", false)
			require.NoError(t, err)
			require.Equal(t, tc.want, v)
		})
	}
}

func TestVersionsAreForgottenWithTheConnection(t *testing.T) {
	e := start(t)
	node := e.cluster.CoordinatorFor("id")
	old := e.announce(feature("transaction.version", 1))
	lane := e.c.Lane()
	require.NoError(t, lane.Do(within(t), initCall("id")).Err)
	level := func() int16 {
		v, err := e.c.NodeVersions(within(t), node, false)
		require.NoError(t, err)
		return v.Feature("transaction.version")
	}
	require.Equal(t, int16(1), level())
	old.Remove()
	require.Equal(t, int16(1), level(), "cached")

	// The connection of another lane counts, too.
	cut := e.fault(initProducerID, faultnet.CutAfter)
	require.NoError(t, lane.Do(within(t), initCall("id")).Err)
	require.Equal(t, 1, cut.Hits())
	require.Equal(t, int16(2), level())
}

func TestNodeVersions(t *testing.T) {
	caps := kversion.V3_9_0()
	caps.SetMaxKeyVersion(produce, 7)
	e := start(t, kgo.MaxVersions(caps))
	v, err := e.c.NodeVersions(within(t), 0, false)
	require.NoError(t, err)
	require.Equal(t, int16(7), v.MaxVersion(produce), "the user's cap")
	require.Equal(t, int16(4), v.MaxVersion(endTxn))
	require.Equal(t, int16(-1), v.MaxVersion(wire.TxnHeartbeatKey))
	require.Equal(t, int16(-1), v.MaxVersion(int16(kmsg.ShareFetch)), "the caps of 3.9 have no such key")
	require.Zero(t, v.Feature("no.such.feature"))

	_, err = e.c.NodeVersions(within(t), 99, false)
	require.Error(t, err)
	_, err = e.c.NodeVersions(within(t), -5, true)
	require.NoError(t, err, "any")

	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	e.fault(apiVersions, faultnet.Delay, times(faultnet.Forever))
	_, err = e.c.NodeVersions(ctx, 1, false)
	require.ErrorIs(t, err, context.Canceled)
	_, err = e.c.NodeVersions(ctx, 2, true)
	require.ErrorIs(t, err, context.Canceled)
}

func TestNodeVersionsAreRequestedOnce(t *testing.T) {
	e := start(t)
	held := e.fault(apiVersions, faultnet.Delay, atNode(0))
	_, err := e.c.Brokers(within(t)) // names the nodes
	require.NoError(t, err)
	var wg sync.WaitGroup
	for range 100 {
		wg.Go(func() {
			if _, err := e.c.NodeVersions(within(t), 0, false); err != nil {
				t.Error(err)
			}
		})
	}
	require.NoError(t, held.WaitHits(within(t), 1))
	held.Release()
	wg.Wait()
	requests := 0
	for _, r := range e.nw.Log() {
		if r.Key == apiVersions && r.Node == 0 {
			requests++
		}
	}
	// kgo sends one for each connection: that to the node, and that to it as a seed.
	require.LessOrEqual(t, requests, 3)
}

func TestNodeVersionsOfABrokerThatRejects(t *testing.T) {
	e := start(t)
	_, err := e.c.NodeVersions(within(t), 0, false)
	require.NoError(t, err)
	e.fault(apiVersions, faultnet.Answer, code(kerr.InvalidRequest.Code))
	_, err = e.c.NodeVersions(within(t), 0, true)
	require.ErrorIs(t, err, kerr.InvalidRequest)
}

func TestTransactionVersionSurvivesFaults(t *testing.T) {
	for name, action := range map[string]faultnet.Action{
		"lost": faultnet.CutAfter, "cut": faultnet.CutBefore, "rejected": faultnet.Refuse,
	} {
		t.Run(name, func(t *testing.T) {
			e := start(t)
			_, err := e.c.TransactionVersion(within(t), "id", false)
			require.NoError(t, err)
			f := e.fault(apiVersions, action)
			v, err := e.c.TransactionVersion(within(t), "id", true)
			require.NoError(t, err)
			require.Equal(t, int16(2), v)
			require.Equal(t, 1, f.Hits())
		})
	}
	t.Run("until its context is done", func(t *testing.T) {
		e := start(t)
		_, err := e.c.Coordinators(within(t), []string{"id"})
		require.NoError(t, err)
		cut := e.fault(apiVersions, faultnet.CutBefore, times(faultnet.Forever))
		ctx, cancel := context.WithCancel(within(t))
		go func() {
			_ = cut.WaitHits(ctx, 4)
			cancel()
		}()
		_, err = e.c.TransactionVersion(ctx, "id", true)
		require.ErrorIs(t, err, context.Canceled)
	})
	t.Run("until the client ends", func(t *testing.T) {
		e := start(t)
		e.c.Close()
		_, err := e.c.TransactionVersion(within(t), "id", false)
		require.ErrorIs(t, err, kgo.ErrClientClosed)
		_, err = e.c.TransactionVersion(within(t), "", false)
		require.ErrorIs(t, err, kgo.ErrClientClosed)
		_, err = e.c.TransactionVersion(within(t), "", true)
		require.ErrorIs(t, err, kgo.ErrClientClosed)
	})
}
