package ktxnotel

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/ktxn/ktxn/txnsession"
)

// A transaction holds the records of many traces, so its span has no single parent. It is a root with
// links, created when the transaction ends. HookTxnRecord reports one record at a time, so that the
// library keeps no list of them and this plugin chooses the bound.

const (
	operation  = "transaction"
	idKey      = attribute.Key("ktxn.transactional_id")
	outcomeKey = attribute.Key("ktxn.transaction.outcome")
	// maxLinks is for input and output each. Together they fit the 128 links that an SDK keeps by default.
	maxLinks = 64
)

// transaction collects what a span needs.
type transaction struct {
	session            *txnsession.Session
	began              time.Time
	group              string
	consumed, produced records
	isPrepared         bool  // and nothing was sent to end it
	failure            error // the first; an Abort that follows it returns nil
}

// records is the input or the output of a transaction.
type records struct {
	count int
	topic string // "" if there are several
	links []trace.Link
}

func (t *transaction) fail(err error) { t.failure = cmp.Or(t.failure, err) }

func (t *transaction) add(r txnsession.TxnRecord) {
	if r.Group == "" {
		t.produced.add(r, semconv.MessagingOperationTypeSend)
		return
	}
	t.group = r.Group
	t.consumed.add(r, semconv.MessagingOperationTypeReceive)
}

func (rs *records) add(r txnsession.TxnRecord, operationType attribute.KeyValue) {
	if rs.count++; rs.count == 1 {
		rs.topic = r.Topic
	} else if rs.topic != r.Topic {
		rs.topic = ""
	}
	// A span that is not sampled is stored nowhere, and its link would take the place of one that is.
	span := trace.SpanContextFromContext(r.Context)
	if len(rs.links) == maxLinks || !span.IsValid() || !span.IsSampled() ||
		slices.ContainsFunc(rs.links, func(l trace.Link) bool { return l.SpanContext.SpanID() == span.SpanID() }) {
		return
	}
	attrs := []attribute.KeyValue{operationType, semconv.MessagingDestinationName(text(r.Topic))}
	if r.Offset >= 0 {
		attrs = append(attrs, semconv.MessagingDestinationPartitionID(strconv.Itoa(int(r.Partition))), semconv.MessagingKafkaOffsetKey.Int64(r.Offset))
	}
	rs.links = append(rs.links, trace.Link{SpanContext: span, Attributes: attrs})
}

// export creates and ends the span. err is that of the call that has ended the transaction.
func (t *transaction) export(tracer trace.Tracer, id string, began time.Time, v txnsession.Verdict, err error) {
	outcome, err := t.result(v, err)
	name, attrs := t.describe()
	attrs = append(attrs, idKey.String(text(id)), outcomeKey.String(outcome))
	if err != nil {
		attrs = append(attrs, errorType(err))
	}
	_, span := tracer.Start(context.Background(), name, trace.WithSpanKind(trace.SpanKindClient), trace.WithTimestamp(began),
		trace.WithAttributes(attrs...), trace.WithLinks(slices.Concat(t.consumed.links, t.produced.links)...))
	if err != nil {
		span.SetStatus(codes.Error, text(err.Error()))
	}
	span.End()
}

var errUnknown = errors.New("the outcome of the transaction is unknown")

// result returns the outcome, and why the transaction has failed.
func (t *transaction) result(v txnsession.Verdict, err error) (outcome string, _ error) {
	err = cmp.Or(t.failure, err)
	switch {
	case v == txnsession.Committed:
		return "committed", nil
	case v == txnsession.Aborted:
		return "aborted", err
	case v == txnsession.Nothing:
		return "empty", err
	case t.isPrepared && t.failure == nil:
		return "prepared", nil
	}
	return "unknown", cmp.Or(err, errUnknown)
}

// describe returns the name and the messaging attributes. With input, the span settles that.
func (t *transaction) describe() (name string, attrs []attribute.KeyValue) {
	attrs = []attribute.KeyValue{semconv.MessagingSystemKafka, semconv.MessagingOperationName(operation)}
	subject := t.produced
	if t.consumed.count > 0 {
		subject = t.consumed
		attrs = append(attrs, semconv.MessagingOperationTypeSettle, semconv.MessagingConsumerGroupName(text(t.group)))
	}
	if subject.count > 0 {
		attrs = append(attrs, semconv.MessagingBatchMessageCount(subject.count))
	}
	if subject.topic == "" {
		return operation, attrs
	}
	topic := text(subject.topic)
	return operation + " " + topic, append(attrs, semconv.MessagingDestinationName(topic))
}

// errorType returns the name of Kafka's error code, if there is one.
func errorType(err error) attribute.KeyValue {
	if e, ok := errors.AsType[*kerr.Error](err); ok {
		return semconv.ErrorTypeKey.String(e.Message)
	}
	return semconv.ErrorTypeOther
}

// text makes s valid UTF-8. Otherwise an OTLP exporter would fail, and lose the whole batch of spans.
func text(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
