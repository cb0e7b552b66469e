package shareconsumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/adapter"
	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/member"
	"github.com/ktxn/ktxn/internal/scheduler"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer/internal/claimlog"
)

func init() {
	link.AsRead = func(records any) any { return asRead(records.([]*Record)) }
	adapter.OpenShareSource = openSource
}

// defaultClaimLog is the topic that loops and sinks use if it exists.
const defaultClaimLog = "ktxn-claims"

func openSource(contexts *member.Contexts, cfg adapter.ShareConfig) (any, error) {
	ctx := contexts.Run
	opts := append(slices.Clip(cfg.Opts.([]Opt)), AutoRenew(), opt{func(c *config) { c.prefersStrict, c.onNoRenewals = cfg.ForLoop, cfg.OnNoRenewals }})
	if given, _ := newConfig(opts); cfg.Transactional && !given.claims {
		exists, err := claimlog.Exists(ctx, link.Transport(cfg.Client), defaultClaimLog)
		if err != nil {
			return nil, err
		}
		if exists {
			opts = append(opts, ClaimLog(defaultClaimLog))
		}
	}
	c, err := New(cfg.Client, cfg.Group, opts...)
	if err != nil {
		return nil, err
	}
	s := &source{c: c, cfg: cfg, contexts: contexts}
	if cfg.ForLoop {
		err = s.checkSettings(ctx)
	}
	if cfg.Transactional && c.claims == nil {
		err = errors.Join(err, s.checkTransactionalAcks(ctx))
	}
	if cfg.FindsDropped {
		err = errors.Join(err, s.findDropped())
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func (s *source) findDropped() error {
	cl := s.c.claims
	if cl == nil {
		return fmt.Errorf("%w: DeadLetterDropped needs one: call shareconsumer.CreateClaimLog for the topic %s, or name another topic", ErrClaimLogConfig, defaultClaimLog)
	}
	cl.log.KeepGaps()
	cl.finder = &finder{c: s.c, report: s.cfg.Report}
	return nil
}

func (s *source) checkTransactionalAcks(ctx context.Context) error {
	for failures := 1; ; failures++ {
		ok, err := s.cfg.Client.Supports(ctx, netclient.TxnShareAcks)
		switch {
		case err == nil && !ok:
			return fmt.Errorf("%w; released brokers need a claim log: call shareconsumer.CreateClaimLog for the topic %s, or for the one that the configuration names",
				ErrTransactionalAcksUnsupported, defaultClaimLog)
		case err == nil, member.IsPermanent(err), ctx.Err() != nil:
			return err
		}
		wait := scheduler.Backoff(failures, s.cfg.MaxBackoff)
		s.cfg.Report(scheduler.Failure{Op: "look for capabilities", Err: err, Backoff: wait})
		member.Sleep(ctx, wait)
	}
}

// riskyDefaults are the settings that somebody must have chosen.
var riskyDefaults = []struct{ name, standard, advice string }{
	{"share.auto.offset.reset", "latest", "earliest (or latest, to skip what the topics have now)"},
	{"share.isolation.level", "read_uncommitted", "read_committed (or read_uncommitted, to process aborted records too)"},
}

// settingsDelay is how long a broker may take to learn of a setting.
const settingsDelay = 2 * time.Second

// checkSettings returns an ErrGroupNotSetUp unless each of the risky defaults is replaced, even by
// the same value. It must precede the first Poll, which fixes where the group starts.
func (s *source) checkSettings(ctx context.Context) error {
	for began := time.Now(); ; member.Sleep(ctx, 100*time.Millisecond) {
		settings, err := adapter.Describe(ctx, s.c.tc, transport.AnyNode(), kmsg.ConfigResourceTypeGroupConfig, s.c.group)
		if errors.Is(err, kerr.GroupAuthorizationFailed) {
			s.cfg.Report(scheduler.Failure{Op: "check settings", Err: fmt.Errorf(
				"cannot verify share.auto.offset.reset and share.isolation.level: missing DESCRIBE_CONFIGS ACL on the group: %w", err)})
			return nil
		}
		if err != nil {
			return fmt.Errorf("reading the settings of the share group, which needs Kafka 4.2 or later: %w", err)
		}
		var missing []string
		for _, d := range riskyDefaults {
			if is := settings[d.name]; is.Value == nil || *is.Value == d.standard && is.Source != kmsg.ConfigSourceGroupConfig {
				missing = append(missing, d.name+"="+d.advice)
			}
		}
		if len(missing) == 0 {
			return nil
		}
		if time.Since(began) > settingsDelay {
			return fmt.Errorf("%w: call shareconsumer.SetGroupConfig with %s", adapter.ErrGroupNotSetUp, strings.Join(missing, " and "))
		}
	}
}
