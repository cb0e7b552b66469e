package sharesource

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/share/claimlog"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// defaultClaimLog is the topic that loops and sinks use if it exists.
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
func (s *Source) open(ctx context.Context) (err error) {
	cfg := s.cfg
	door.Of(s.consumer).UseAsSource(cfg.ForLoop, cfg.OnNoRenewals)
	var hidden error // why it is unknown whether the default claim log exists
	if cfg.Transactional && !s.HasClaimLog() {
		exists, err := query.TopicExists(ctx, s.tc, defaultClaimLog)
		switch {
		case errors.Is(err, kerr.TopicAuthorizationFailed):
			hidden = claimlog.Denied(transport.DeniedTopic(err, kmsg.ACLOperationRead, defaultClaimLog))
		case err != nil:
			s.Close()
			return err
		case exists:
			door.Of(s.consumer).UseClaimLog(defaultClaimLog)
		}
	}
	if cfg.ForLoop {
		err = errors.Join(s.checkSettings(ctx), query.Require(ctx, s.tc, kmsg.ACLOperationRead, door.Of(s.consumer).Subscription()...))
	}
	if cfg.Transactional && !s.HasClaimLog() {
		acksErr := s.checkTransactionalAcks(ctx)
		if hidden != nil && errors.Is(acksErr, shareconsumer.ErrTransactionalAcksUnsupported) {
			acksErr = hidden
		}
		err = errors.Join(err, acksErr)
	}
	if cfg.FindsDropped {
		err = errors.Join(err, s.findDropped())
	}
	err = errors.Join(err, s.checkWrites(ctx))
	if err != nil {
		s.Close()
		if ok, unknown := cfg.Client.Supports(ctx, netclient.ShareGroups); unknown == nil && !ok {
			err = fmt.Errorf("the cluster has no share groups, which need Kafka 4.2 or later; after an upgrade, also fix this: %w", err)
		}
	}
	return err
}

// findDropped prepares the search for dropped records, which Run starts.
func (s *Source) findDropped() error {
	if !s.HasClaimLog() {
		return fmt.Errorf("%w: DeadLetterDropped needs one: call shareconsumer.CreateClaimLog for the topic %s, or name another topic", shareconsumer.ErrClaimLogConfig, defaultClaimLog)
	}
	s.searchDropped = door.Of(s.consumer).FindDropped(func(err error, isFinal bool) {
		s.cfg.Report(scheduler.Failure{Op: "find dropped records", Fatal: isFinal, Err: err})
	})
	return nil
}

// checkWrites returns an error if the member could not write a claim or a dead letter. Found later,
// that would end it with records in hand, and each restart would increment their delivery count. The
// first Poll checks the rest of the claim log before it fetches.
//
// It reads the authorized operations from Metadata, because a test write would leave a record or marker
// at each start. Only an explicit denial fails the check, so a broker that omits the operations passes.
// The member also initializes one transactional ID before it fetches, which tests that ACL and the
// transaction timeout. Consumer groups skip these checks, since a restart costs their records nothing.
func (s *Source) checkWrites(ctx context.Context) error {
	var errs []error
	if log := door.Of(s.consumer).ClaimLog(); log != "" {
		err := query.Require(ctx, s.tc, kmsg.ACLOperationWrite, log)
		if errors.Is(err, kerr.TopicAuthorizationFailed) {
			err = claimlog.Denied(err)
		}
		errs = append(errs, err)
	}
	if letters := s.cfg.DeadLetterTopic; letters != "" {
		if err := query.Require(ctx, s.tc, kmsg.ACLOperationWrite, letters); err != nil {
			errs = append(errs, &member.DeadLetterError{Err: err})
		}
		if letters == door.Of(s.consumer).ClaimLog() {
			errs = append(errs, fmt.Errorf("%w: topic %q must not be the dead-letter topic too", shareconsumer.ErrClaimLogConfig, letters))
		}
	}
	return errors.Join(errs...)
}

// checkTransactionalAcks returns an ErrTransactionalAcksUnsupported if the cluster lacks KIP-1289. It
// retries transient errors until ctx is done.
func (s *Source) checkTransactionalAcks(ctx context.Context) error {
	for failures := 1; ; failures++ {
		ok, err := s.cfg.Client.Supports(ctx, netclient.TxnShareAcks)
		switch {
		case err == nil && !ok:
			return fmt.Errorf("%w; released brokers need a claim log: call shareconsumer.CreateClaimLog for the topic %s, or for the one that the configuration names",
				shareconsumer.ErrTransactionalAcksUnsupported, defaultClaimLog)
		case err == nil, member.IsPermanent(err), ctx.Err() != nil:
			return err
		}
		delay := wait.UpTo(s.cfg.MaxBackoff).After(failures)
		s.cfg.Report(scheduler.Failure{Op: "look for capabilities", Err: err, Backoff: delay})
		wait.Sleep(ctx, delay)
	}
}

// settingsDelay is how long a broker may take to learn of a setting.
const settingsDelay = 2 * time.Second

// checkSettings returns an ErrGroupNotSetUp unless each of the risky defaults is replaced, even by
// the same value. It must precede the first Poll, which fixes where the group starts.
func (s *Source) checkSettings(ctx context.Context) error {
	waiting := transport.NewWaitLog(s.tc.Logger(), "the share group's settings")
	for began := time.Now(); ; wait.Sleep(ctx, 100*time.Millisecond) {
		settings, err := s.settings.Describe(ctx)
		if errors.Is(err, kerr.GroupAuthorizationFailed) {
			s.cfg.Report(scheduler.Failure{Op: "check settings", Err: fmt.Errorf(
				"cannot verify share.auto.offset.reset and share.isolation.level: %w", transport.DeniedGroup(err, kmsg.ACLOperationDescribeConfigs, s.group))})
			return nil
		}
		if settings != nil && kerr.IsRetriable(err) {
			waiting.Failed(err, "group", s.group)
			continue
		}
		if err != nil {
			return fmt.Errorf("reading the settings of the share group, which needs Kafka 4.2 or later: %w", err)
		}
		var missing []string
		for _, d := range groupconfig.RiskyDefaults {
			if !d.IsChosen(settings) {
				missing = append(missing, d.Name+"="+d.Advice)
			}
		}
		if len(missing) == 0 {
			return nil
		}
		if time.Since(began) > settingsDelay {
			return fmt.Errorf("%w: call shareconsumer.SetGroupConfig with %s", ErrGroupNotSetUp, strings.Join(missing, " and "))
		}
	}
}
