package sharesource

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// defaultClaimLog is the topic that loops and sinks use unless their configuration names another.
const defaultClaimLog = "ktxn-claims"

// Open makes a new consumer of cfg.Client the source of a loop or sink, which then owns it. It checks that the
// group can be read, and does not join it. After an error, the consumer is closed.
func Open(contexts *member.Contexts, consumer *shareconsumer.Consumer, cfg Config) (*Source, error) {
	tc, group := door.Of(cfg.Client), consumer.Group()
	s := &Source{consumer: consumer, tc: tc, group: group, settings: groupconfig.NewReader(tc, group), cfg: cfg, contexts: contexts}
	if err := s.open(contexts.Run); err != nil {
		return nil, err
	}
	return s, nil
}

// open configures the consumer, and runs the checks. After an error, the consumer is closed.
func (s *Source) open(ctx context.Context) error {
	cfg, inside := s.cfg, door.Of(s.consumer)
	inside.UseAsSource(cfg.ForLoop, cfg.OnNoRenewals)
	if !cfg.Transactional {
		inside.UseWithoutTransactions()
	}
	if err := s.chooseClaimLog(ctx); err != nil {
		s.Close()
		return err
	}
	if s.HasClaimLog() {
		inside.ConfigureFinder(s.reportFinder, cfg.DeadLetterTopic != "")
	}
	err := errors.Join(inside.SetUpGroup(ctx), s.checkDeadLetters(ctx))
	if cfg.ForLoop {
		err = errors.Join(err, query.Require(ctx, s.tc, kmsg.ACLOperationRead, inside.Subscription()...))
	}
	if err != nil {
		s.Close()
		if ok, unknown := cfg.Client.Supports(ctx, netclient.ShareGroups); unknown == nil && !ok {
			err = fmt.Errorf("the cluster has no share groups, which need Kafka 4.2 or later; after an upgrade, also fix this: %w", err)
		}
	}
	return err
}

// chooseClaimLog gives the default claim log to a consumer that has none, unless it does without. The first Poll checks
// the log, and creates it for a new group.
func (s *Source) chooseClaimLog(ctx context.Context) error {
	if s.HasClaimLog() || s.cfg.MayDropRecords {
		return nil
	}
	if s.cfg.Transactional {
		if usesBrokers, err := s.usesTransactionalAcks(ctx); err != nil || usesBrokers {
			return err
		}
	}
	door.Of(s.consumer).UseClaimLog(defaultClaimLog)
	return nil
}

// usesTransactionalAcks reports whether the cluster has KIP-1289, and no default claim log that the member can see. It
// retries transient errors until ctx is done.
func (s *Source) usesTransactionalAcks(ctx context.Context) (bool, error) {
	hasLog, err := query.TopicExists(ctx, s.tc, defaultClaimLog)
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		err = nil
	}
	if hasLog || err != nil {
		return false, err
	}
	for failures := 1; ; failures++ {
		ok, err := s.cfg.Client.Supports(ctx, netclient.TxnShareAcks)
		if err == nil || member.IsPermanent(err) || ctx.Err() != nil {
			return ok, err
		}
		delay := wait.UpTo(s.cfg.MaxBackoff).After(failures)
		s.cfg.Report(scheduler.Failure{Op: "look for capabilities", Err: err, Backoff: delay})
		wait.Sleep(ctx, delay)
	}
}

func (s *Source) reportFinder(err error, isFinal bool) {
	s.cfg.Report(scheduler.Failure{Op: "find dropped records", Fatal: isFinal, Err: err})
}

// checkDeadLetters returns an error if the member could not write a dead letter. Found later,
// that would end it with records in hand, and each restart would increment their delivery count.
//
// The member also initializes one transactional ID before it fetches, which tests that ACL and the
// transaction timeout. Consumer groups skip these checks, since a restart costs their records nothing.
func (s *Source) checkDeadLetters(ctx context.Context) error {
	letters := s.cfg.DeadLetterTopic
	switch letters {
	case "":
		return nil
	case door.Of(s.consumer).ClaimLog():
		return fmt.Errorf("%w: topic %q must not be the dead-letter topic too", shareconsumer.ErrClaimLogConfig, letters)
	}
	if err := query.Require(ctx, s.tc, kmsg.ACLOperationWrite, letters); err != nil {
		return &member.DeadLetterError{Err: err}
	}
	return nil
}
