package sharesource

import (
	"regexp"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/netclient"
)

// Config configures a share consumer as the source of a member.
type Config struct {
	Client *netclient.Client
	// Pattern, if set, selects the topics.
	Pattern         *regexp.Regexp
	DeadLetterTopic string
	// Transactional means that records are acknowledged in transactions.
	Transactional bool
	// MayDropRecords means that the consumer has no claim log unless its options name one. It excludes Transactional.
	MayDropRecords bool

	// ForLoop makes the consumer's MaxRecords strict, and reports why the member cannot fetch.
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
