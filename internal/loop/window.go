package loop

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/shareconsumer"
)

const (
	defaultWindow = 2000 // Kafka's default for share.partition.max.record.locks
	peekEvery     = 10 * time.Second
	peekLimit     = 2 * time.Second
)

// PeekBehind returns a record that the group cannot deliver before rec is done, or nil. It has no
// lock, and serves only as a probe. The brokers are asked at most once in peekEvery.
//
// A broker locks records within a window that begins at the oldest unfinished one. One member has
// only a record that fails, and the others finish the rest of the window. Now no member gets a record
// to compare it with (TestBadRecordAloneInItsWindowIsADeadLetter).
func (s *Share) PeekBehind(rec *shareconsumer.Record) *shareconsumer.Record {
	if time.Since(s.peekedAt) < peekEvery {
		return nil
	}
	s.peekedAt = time.Now()
	ctx, cancel := context.WithTimeout(s.m.Ctx, peekLimit)
	defer cancel()
	window, _ := s.readGroupSetting(ctx, "share.partition.max.record.locks")
	at := kgo.NewOffset().At(rec.Offset + int64(cmp.Or(window, defaultWindow)))
	cl, err := kgo.NewClient(append(transport.Settings(s.m.Client.KgoClient()),
		kgo.WithContext(ctx), kgo.DisableClientMetrics(), kgo.DisableFetchSessions(), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{rec.Topic: {rec.Partition: at}}), kgo.ConsumeResetOffset(kgo.NoResetOffset()),
	)...)
	if err != nil {
		return nil
	}
	defer cl.Close()
	recs := cl.PollRecords(ctx, MaxKept).Records()
	if len(recs) == 0 || recs[0].Offset < at.EpochOffset().Offset { // the partition ends within the window
		return nil
	}
	return &shareconsumer.Record{Record: recs[rand.IntN(len(recs))]}
}
