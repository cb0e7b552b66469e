package sharesource

import (
	"errors"
	"regexp"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/netclient"
)

// ErrGroupNotSetUp is the cause if a share group has a default by which records are skipped, or
// aborted ones processed.
var ErrGroupNotSetUp = errors.New("the share group is not set up")

// Config configures a share consumer as the source of a member.
type Config struct {
	Client *netclient.Client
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

	// Postponements, if set, returns the member's postponed records. It is called only during the source's Run.
	Postponements func() scheduler.Postponements
	// OnLongPostponement is called at each check once a record has been postponed for longer than a lock lasts. It is
	// required with Postponements.
	OnLongPostponement func(delay, lockDuration time.Duration)

	// OnNoRenewals, if set, is called instead of logging when locks are not being renewed.
	OnNoRenewals func(why error)
	MaxBackoff   time.Duration
	Report       func(scheduler.Failure)
}
