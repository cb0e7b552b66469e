package adapter

import (
	"context"
	"errors"
	"regexp"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/member"
	"github.com/ktxn/ktxn/internal/scheduler"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// ErrGroupNotSetUp is the cause if a share group has a default by which records are skipped, or
// aborted ones processed.
var ErrGroupNotSetUp = errors.New("the share group is not set up")

// ShareConfig configures a [ShareSource].
type ShareConfig struct {
	Client *netclient.Client
	Group  string
	// Opts is a []shareconsumer.Opt.
	Opts any
	// Pattern, if set, selects the topics.
	Pattern         *regexp.Regexp
	DeadLetterTopic string
	// Transactional requires a claim log or KIP-1289. Without the ClaimLog option, the default topic
	// is used if it exists.
	Transactional bool
	// FindsDropped makes Poll also return the records that the group has dropped. It requires a claim
	// log.
	FindsDropped bool

	// ForLoop limits fetches strictly, requires the group's settings to be chosen, and reports why
	// the member cannot fetch.
	ForLoop bool
	// IDPrefix is what the transactional IDs of a loop's members have before the member ID.
	IDPrefix string
	// AbortsLeftovers aborts the open transactions of former members.
	AbortsLeftovers bool

	// OnNoRenewals, if set, is called instead of logging when locks are not being renewed.
	OnNoRenewals func(why error)
	MaxBackoff   time.Duration
	Report       func(scheduler.Failure)
}

// ShareSource is a share group as the source of a member. R is *shareconsumer.Record.
type ShareSource[R comparable] interface {
	member.Source[R]
	member.LockSource[R]

	HasClaimLog() bool
	// IDs returns the transactional IDs of a loop's member.
	IDs() *IDs
	// Acknowledge stages the acknowledgements of a commit.
	Acknowledge(ctx context.Context, s *txnsession.Session, commit scheduler.Commit[R]) error
	// StillLocked returns the records that are locked and not acknowledged.
	StillLocked(recs []R) []R
	// AckOfRejected returns how rejected records are acknowledged.
	AckOfRejected() kgo.AckStatus
	MarkAcks(status kgo.AckStatus, recs []R)
	FlushAcks(ctx context.Context) error
	// Close is needed only if Run is never called.
	Close()
}

// OpenShareSource checks that the group can be read, and returns a ShareSource[*shareconsumer.Record]
// that has not joined it. It is set by shareconsumer, whose types this package cannot name.
var OpenShareSource func(*member.Contexts, ShareConfig) (any, error)
