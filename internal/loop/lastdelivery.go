package loop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/shareconsumer"
)

// release releases records, by which a delivery of each is used up. Those that were in
// their last one go to endLastDelivery. An error ends the member.
func (s *Share) release(batches []Batch[*shareconsumer.Record]) error {
	var all []*shareconsumer.Record
	for _, b := range batches {
		all = append(all, b.Records...)
	}
	s.learnDeliveryLimit(all)
	limit := cmp.Or(s.deliveryLimit, defaultDeliveryLimit)
	var again []*shareconsumer.Record
	var last []Rejection[*shareconsumer.Record]
	for _, b := range batches {
		var named map[*shareconsumer.Record]error
		if s.cfg.ErrorsOf != nil {
			named = s.cfg.ErrorsOf(b)
		}
		for _, rec := range b.Records {
			if rec.DeliveryCount() < limit {
				again = append(again, rec)
				continue
			}
			why := b.Err
			if named[rec] != nil {
				why = named[rec]
			}
			last = append(last, Rejection[*shareconsumer.Record]{Record: rec, Err: fmt.Errorf("not taken in %d deliveries: %w", rec.DeliveryCount(), why)})
		}
	}
	s.Consumer.MarkAcks(kgo.AckRelease, StillLocked(again)...)
	s.SendAcks()
	if len(last) == 0 {
		return nil
	}
	return s.endLastDelivery(last)
}

// endLastDelivery handles records that the broker will not deliver again, though they
// are not done. They become dead letters. Without a topic for those they are reported,
// with their offsets, and end the member as EndsAtLoss says.
func (s *Share) endLastDelivery(last []Rejection[*shareconsumer.Record]) error {
	recs := RecordsOf(last)
	f := Failure{Op: "last delivery", Records: len(recs), Fatal: true, Err: fmt.Errorf("%s: %w", listOffsets(recs), last[0].Err)}
	ends := s.cfg.EndsAtLoss
	if s.m.DeadLetterTopic != "" {
		err := s.commitLastDeadLetters(last)
		if err == nil {
			s.m.Worker.Failed(f)
			return nil
		}
		if s.m.Ctx.Err() == nil && !s.m.IsPermanent(err) && !IsUnwritable(err) {
			s.m.Keep(recs, errors.Unwrap(last[0].Err)) // locked or not: nobody else gets them
			s.m.WaitForRetry(&s.m.Work, Failure{Op: "dead letter", Records: len(recs), Err: err})
			return nil
		}
		f.Err, ends = fmt.Errorf("%w; %w", f.Err, err), true
	}
	s.Consumer.MarkAcks(kgo.AckRelease, StillLocked(recs)...)
	s.SendAcks()
	if ends {
		return s.m.End(f.Op, f.Records, f.Err)
	}
	s.m.Worker.Failed(f)
	return nil
}

// commitLastDeadLetters writes the dead letters of records that the group delivers for the last
// time, in a commit of their own: what the failed batch has written must not be in it.
func (s *Share) commitLastDeadLetters(last []Rejection[*shareconsumer.Record]) error {
	s.m.UndoBatch(last[0].Err)
	// Without a limit while the worker runs: it could end the wait for a commit whose
	// outcome is unknown (TestUnknownOutcomeInTheLastDelivery).
	ctx := s.m.CommitCtx
	if s.m.Ctx.Err() != nil {
		var cancel context.CancelFunc
		ctx, cancel = s.m.cleanUp()
		defer cancel()
	}
	s.m.Pending.last = true
	if err := s.m.CommitRejected(ctx, last); err != nil {
		return err
	}
	s.SendAcks()
	return nil
}

// defaultDeliveryLimit is Kafka's default.
const defaultDeliveryLimit = 5

// learnDeliveryLimit asks how often the group delivers a record. It asks only if some of
// the records were delivered before, since a limit is 2 at least. If no broker answers, the
// last answer stays.
func (s *Share) learnDeliveryLimit(recs []*shareconsumer.Record) {
	if !slices.ContainsFunc(recs, func(rec *shareconsumer.Record) bool { return rec.DeliveryCount() > 1 }) {
		return
	}
	ctx, cancel := context.WithTimeout(s.m.cleanUpCtx, time.Second)
	defer cancel()
	limit, node := s.readGroupSetting(ctx, "share.delivery.count.limit")
	switch {
	case limit > 0:
		s.deliveryLimit = limit
	case node >= 0: // the worker has no right to read it
		s.deliveryLimit = defaultDeliveryLimit
	}
}

// readGroupSetting is readSetting for the group.
func (s *Share) readGroupSetting(ctx context.Context, key string) (value, node int32) {
	value, node = s.readSetting(ctx, transport.AnyNode(), kmsg.ConfigResourceTypeGroupConfig, s.cfg.Group, key)
	if value == 0 && node >= 0 { // before Kafka 4.3 only the brokers have the setting
		value, node = s.readSetting(ctx, transport.Node(node), kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(node)), "group."+key)
	}
	return value, node
}

// readSetting returns a number among the settings of a resource, or 0 if it is not there
// or may not be read; and the broker that has answered, or -1.
func (s *Share) readSetting(ctx context.Context, of transport.Target, kind kmsg.ConfigResourceType, name, key string) (value, node int32) {
	settings, node, _ := s.describe(ctx, of, kind, name, key)
	if text := settings[key].Value; text != nil {
		if n, err := strconv.ParseInt(*text, 10, 32); err == nil && n > 0 {
			return int32(n), node
		}
	}
	return 0, node
}

// describe returns settings of a resource, and the broker that has answered, or -1.
func (s *Share) describe(ctx context.Context, of transport.Target, kind kmsg.ConfigResourceType, name string, keys ...string) (settings map[string]kmsg.DescribeConfigsResponseResourceConfig, node int32, err error) {
	res := s.m.tc.Lookup().Do(ctx, transport.Call{Target: of, New: func() kmsg.Request {
		req := kmsg.NewPtrDescribeConfigsRequest()
		resource := kmsg.NewDescribeConfigsRequestResource()
		resource.ResourceType, resource.ResourceName, resource.ConfigNames = kind, name, keys
		req.Resources = append(req.Resources, resource)
		return req
	}})
	if res.Err != nil {
		return nil, -1, res.Err
	}
	settings = make(map[string]kmsg.DescribeConfigsResponseResourceConfig)
	for _, resource := range res.Resp.(*kmsg.DescribeConfigsResponse).Resources {
		err = kerr.ErrorForCode(resource.ErrorCode)
		for _, cfg := range resource.Configs {
			settings[cfg.Name] = cfg
		}
	}
	return settings, res.Node, err
}

// GiveUp releases records whose processing does not end, so that other members get them. Those in
// their last delivery stay.
func (s *Share) GiveUp(recs []*shareconsumer.Record) {
	limit := cmp.Or(s.deliveryLimit, defaultDeliveryLimit)
	s.Consumer.MarkAcks(kgo.AckRelease, slices.DeleteFunc(StillLocked(recs), func(rec *shareconsumer.Record) bool { return rec.DeliveryCount() >= limit })...)
	s.SendAcks()
}
