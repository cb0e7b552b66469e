package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// withLog gives later consumers a logger.
func (k *kit) withLog() *testkit.Log {
	log := new(testkit.Log)
	k.nc = k.Client(kgo.WithLogger(log))
	return log
}

func (k *kit) cut(key kmsg.Key, times int) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Action: faultnet.CutBefore, Times: times})
}

// The client notices that a broker has closed an idle connection only when the next request fails.
func TestLostConnectionWithoutLocksIsNoWarning(t *testing.T) {
	embedded(t, func(k *kit) {
		log := k.withLog()
		c := k.consumer()
		k.write("a")
		k.poll(c, 1)[0].Ack(kgo.AckAccept)
		k.flush(c)
		cut := k.cut(kmsg.ShareFetch, 1)
		_, _ = c.Poll(k.Within(3*time.Second), 1)
		k.write("b")
		k.poll(c, 1)
		require.Equal(k, 1, cut.Hits())
		require.Empty(k, log.Lines("WARN"))
	})
}

func TestOutageIsLoggedOnceAMinute(t *testing.T) {
	embedded(t, func(k *kit) {
		log := k.withLog()
		c := k.consumer()
		k.write("a", "b", "c", "d", "e", "f")
		recs := k.poll(c, 6)
		fetches, acks := k.cut(kmsg.ShareFetch, -1), k.cut(kmsg.ShareAcknowledge, -1)
		defer fetches.Remove()
		defer acks.Remove()
		for i, r := range recs { // each is a range of its own
			r.Ack([]kgo.AckStatus{kgo.AckAccept, kgo.AckRelease}[i%2])
		}
		for ctx := k.Within(50 * time.Second); ctx.Err() == nil; {
			_, _ = c.Poll(ctx, 1)
		}
		require.Greater(k, fetches.Hits(), 5)
		require.Equal(k, 1, log.Count("WARN", "connection to a broker lost"))
		require.Equal(k, 1, log.Count("WARN", "acknowledgement failed"))
		require.Equal(k, 1, log.Count("WARN", "still waiting for partitions"))
	})
}

func TestRejoiningIsLoggedOnceAMinute(t *testing.T) {
	embedded(t, func(k *kit) {
		log := k.withLog()
		fault := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.ShareGroupHeartbeat), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.UnknownMemberID.Code, Times: -1})
		defer fault.Remove()
		_, _ = k.consumer().Poll(k.Within(50*time.Second), 1)
		require.Greater(k, fault.Hits(), 5)
		require.Equal(k, 1, log.Count("WARN", "no longer knows the member"))
	})
}

func TestMarkOfAStagedRecordIsLoggedOnceAtAnyLevel(t *testing.T) {
	eachProgram(t, func(p *program) {
		log := &testkit.Log{Verbosity: kgo.LogLevelDebug}
		p.nc = p.Client(kgo.WithLogger(log))
		a, b := p.receive()
		p.begin(a, b)
		a.Ack(kgo.AckReject)
		p.commit()
		require.Len(p, log.Lines(saysStaged), 1)
	})
}
