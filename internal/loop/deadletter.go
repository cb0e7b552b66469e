package loop

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// maxErrorText limits, in bytes, what a header says of an error: a long text must not make
// the dead letter too large.
const maxErrorText = 16 << 10

func clip(text string) string {
	if len(text) <= maxErrorText {
		return text
	}
	return strings.ToValidUTF8(text[:maxErrorText], "") + " ..."
}

// FindDeadLetterTopic returns an error if the dead letter topic does not exist. Found out
// later, that would end the member at its first bad record, and each restart would use up
// one of the record's deliveries.
func (m *Member[R]) FindDeadLetterTopic() error {
	if m.DeadLetterTopic == "" {
		return nil
	}
	for failures := 1; ; failures++ {
		found, err := m.lookUpTopics(m.Ctx, m.DeadLetterTopic)
		if err == nil {
			err = found[m.DeadLetterTopic]
		}
		if err == nil {
			return nil
		}
		missing := errors.Is(err, kerr.UnknownTopicOrPartition)
		err = &DeadLetterError{fmt.Errorf("topic %q: %w", m.DeadLetterTopic, err)}
		// Some brokers may not know a new topic yet.
		if m.IsPermanent(err) || missing && failures > 4 || m.Ctx.Err() != nil {
			return err
		}
		m.reportAndPause(m.Ctx, &m.Work, Failure{Op: "start", Err: err, Backoff: m.Backoff(failures)})
	}
}

// DeadLetters returns the dead letters of rejected records: none without a topic for
// them.
func (m *Member[R]) DeadLetters(reject []Rejection[R]) []*kgo.Record {
	if m.DeadLetterTopic == "" || len(reject) == 0 {
		return nil
	}
	letters := make([]*kgo.Record, len(reject))
	for i, rec := range m.Source.AsRead(RecordsOf(reject)) {
		letters[i] = m.newDeadLetter(rec, reject[i])
	}
	return letters
}

// newDeadLetter returns a copy of a record for the dead letter topic, with the headers by
// which Kafka Connect says where the record comes from and what happened.
func (m *Member[R]) newDeadLetter(rec *kgo.Record, why Rejection[R]) *kgo.Record {
	headers := append(slices.Clip(rec.Headers),
		kgo.RecordHeader{Key: "__connect.errors.topic", Value: []byte(rec.Topic)},
		kgo.RecordHeader{Key: "__connect.errors.partition", Value: strconv.AppendInt(nil, int64(rec.Partition), 10)},
		kgo.RecordHeader{Key: "__connect.errors.offset", Value: strconv.AppendInt(nil, rec.Offset, 10)},
		kgo.RecordHeader{Key: "__connect.errors.connector.name", Value: []byte(m.Name)},
		kgo.RecordHeader{Key: "__connect.errors.task.id", Value: strconv.AppendInt(nil, int64(m.Number), 10)},
		kgo.RecordHeader{Key: "__connect.errors.stage", Value: []byte("TASK_PUT")},
		kgo.RecordHeader{Key: "__connect.errors.exception.message", Value: []byte(clip(why.Err.Error()))},
	)
	if why.Stack != nil {
		headers = append(headers, kgo.RecordHeader{Key: "__connect.errors.exception.stacktrace", Value: []byte(clip(string(why.Stack)))})
	}
	return &kgo.Record{Topic: m.DeadLetterTopic, Key: rec.Key, Value: rec.Value, Headers: headers, Timestamp: rec.Timestamp}
}
