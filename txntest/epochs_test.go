package txntest_test

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/txntest"
)

// The former owner gets a producer ID mapping error rather than a stale epoch error.
func TestNewProducerIDAfterTheLastEpoch(t *testing.T) {
	c := oneNode(t)
	old := newRaw(t, c, "id")
	o := old.init()
	old.work(o, 0, "old", 5)
	require.Error(t, c.SetEpoch("id", 32765), "a transaction is open")
	r := newRaw(t, c, "id")
	r.init()
	require.Error(t, c.SetEpoch("id", 0))
	require.NoError(t, c.SetEpoch("id", 32765))
	last := r.init()
	require.Equal(t, owner{o.id, 32766}, last)
	r.work(last, 0, "last", 5)
	code, next := r.endTxn(last, true, 5)
	require.Zero(t, code)
	require.NotEqual(t, o.id, next.id)
	require.Zero(t, next.epoch)
	code, again := r.endTxn(last, true, 5)
	require.Zero(t, code)
	require.Equal(t, next, again)

	for _, zombie := range []owner{o, last.plus(-1)} {
		code, _ = old.endTxn(zombie, true, 5)
		require.Equal(t, kerr.InvalidProducerIDMapping.Code, code)
		require.Equal(t, kerr.InvalidProducerEpoch.Code, old.produce(zombie, 1, "x", 12), "the partition knows the producer ID")
		require.Equal(t, kerr.InvalidProducerIDMapping.Code, commitOffset(old, zombie, 5, 1))
		require.Equal(t, kerr.ProducerFenced.Code, old.tryInit(zombie).ErrorCode)
	}
	require.Equal(t, next, ownerOf(old.describe()))
	require.Equal(t, []string{"last"}, committed(t, c))
}

func TestSetEpochOfANewID(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t)
	require.NoError(t, c.SetEpoch("id", 7))
	r := newRaw(t, c, "id")
	r.node = int(coordinatorOf(t, c, "id"))
	require.EqualValues(t, 8, r.init().epoch)
	require.Error(t, c.SetEpoch("id", 32767))
}

// transcript has a line for each response about an ID near its last epoch. Producer IDs
// are letters, in the order in which they appear.
type transcript struct {
	*raw

	cluster *txntest.Cluster
	ids     []int64
	lines   []string
}

func (s *transcript) name(o owner) string {
	if o.id < 0 {
		return "-"
	}
	for i, id := range s.ids {
		if id == o.id {
			return fmt.Sprintf("%c/%d", 'A'+i, o.epoch)
		}
	}
	s.ids = append(s.ids, o.id)
	return s.name(o)
}

// codeName returns Kafka's name for an error code. kerr names every code that it does not know
// UNKNOWN_SERVER_ERROR, so those are returned as numbers.
func codeName(code int16) string {
	switch err := kerr.TypedErrorForCode(code); {
	case err == nil:
		return "ok"
	case err.Code == code:
		return err.Message
	}
	return strconv.Itoa(int(code))
}

func (s *transcript) logf(format string, args ...any) {
	s.lines = append(s.lines, fmt.Sprintf(format, args...))
}

func (s *transcript) logInit(held ...owner) {
	var got owner
	code := untilReady(s.t, func() int16 {
		resp := s.tryInit(held...)
		got = identityOf(resp)
		return resp.ErrorCode
	})
	as := "nobody"
	if len(held) > 0 {
		as = s.name(held[0])
	}
	s.logf("init as %s: %s %s", as, codeName(code), s.name(got))
}

func (s *transcript) logEndTxn(o owner, commit bool) owner {
	code, next := s.endTxnUntilDone(o, commit, 5)
	s.logf("end %s commit %t: %s %s", s.name(o), commit, codeName(code), s.name(next))
	return next
}

func (s *transcript) logProduce(o owner) {
	s.logf("produce as %s: %s", s.name(o), codeName(untilReady(s.t, func() int16 { return s.produce(o, 0, "x", 12) })))
}

func (s *transcript) logState() {
	d := s.describe()
	s.logf("%s %s", d.State, s.name(ownerOf(d)))
}

// timedOut begins a transaction and lets it time out.
func (s *transcript) timedOut(o owner) {
	s.logProduce(o)
	s.cluster.Advance(2 * time.Minute)
	s.logState()
}

// The expected responses come from Kafka 4.4.0, which takes 32,000 requests to
// reach these epochs.
func TestLastEpochs(t *testing.T) {
	for _, c := range []struct {
		name  string
		epoch int16 // of the owner
		run   func(s *transcript, o owner)
		want  []string
	}{
		{"init with the identity before", 32764, func(s *transcript, o owner) {
			p := o.plus(1)
			s.logInit(o)
			s.logInit(o)
			s.logInit(p)
			s.logState()
			s.logInit(p)
			s.logInit(p.plus(1))
		}, []string{
			"init as A/32764: ok A/32765",
			"init as A/32764: ok A/32765",
			"init as A/32765: ok A/32766",
			"Empty A/32766",
			"init as A/32765: UNKNOWN_SERVER_ERROR -",
			"init as A/32766: ok B/0",
		}},
		{"the successor takes another producer ID", 32765, func(s *transcript, o owner) {
			s.logProduce(o)
			s.logInit()
			s.logState()
			s.logEndTxn(o, true)
			s.logProduce(o)
			s.logf("offsets: %s", codeName(commitOffset(s.raw, o, 5, 1)))
		}, []string{
			"produce as A/32765: ok",
			"init as nobody: ok B/0",
			"Empty B/0",
			"end A/32765 commit true: INVALID_PRODUCER_ID_MAPPING -",
			"produce as A/32765: INVALID_PRODUCER_EPOCH",
			"offsets: INVALID_PRODUCER_ID_MAPPING",
		}},
		{"its own init over the open transaction", 32765, func(s *transcript, o owner) {
			s.logProduce(o)
			s.logInit(o)
			s.logState()
			s.logInit()
			s.logState()
		}, []string{
			"produce as A/32765: ok",
			"init as A/32765: UNKNOWN_SERVER_ERROR -",
			"CompleteAbort A/32766",
			"init as nobody: ok B/0",
			"Empty B/0",
		}},
		{"a timeout before the last epoch", 32765, func(s *transcript, o owner) {
			s.timedOut(o)
			s.logEndTxn(o, true)
			s.logInit(o)
			s.logState()
			s.logInit()
			s.logState()
		}, []string{
			"produce as A/32765: ok",
			"CompleteAbort A/32766",
			"end A/32765 commit true: INVALID_TXN_STATE -",
			"init as A/32765: UNKNOWN_SERVER_ERROR -",
			"CompleteAbort A/32766",
			"init as nobody: ok B/0",
			"Empty B/0",
		}},
		{"a timeout at the last epoch", 32766, func(s *transcript, o owner) {
			s.timedOut(o)
			s.logEndTxn(o, true)
			s.logInit(o)
			s.logState()
			s.logInit()
			s.logState()
		}, []string{
			"produce as A/32766: ok",
			"CompleteAbort B/0",
			"end A/32766 commit true: INVALID_TXN_STATE -",
			"init as A/32766: ok B/0",
			"Empty B/0",
			"init as nobody: ok B/1",
			"Empty B/1",
		}},
		{"a timeout at the last epoch, then an abort", 32766, func(s *transcript, o owner) {
			s.timedOut(o)
			next := s.logEndTxn(o, false)
			s.logState()
			s.logProduce(next)
			s.logEndTxn(next, true)
		}, []string{
			"produce as A/32766: ok",
			"CompleteAbort B/0",
			"end A/32766 commit false: ok B/0",
			"CompleteAbort B/0",
			"produce as B/0: ok",
			"end B/0 commit true: ok B/1",
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			cluster := oneNode(t)
			require.NoError(t, cluster.SetEpoch("id", c.epoch-1))
			s := &transcript{raw: newRaw(t, cluster, "id"), cluster: cluster}
			o := s.init()
			require.Equal(t, c.epoch, o.epoch)
			s.name(o)
			c.run(s, o)
			require.Equal(t, c.want, s.lines)
		})
	}
}
