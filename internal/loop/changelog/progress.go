package changelog

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// This file has what a restore shares with a view of package state. Both read a compacted topic up to its high
// watermark, retry what fails, and report why they are stalled.

const (
	// ConcurrentFetches bounds the memory of a member's restores or a view's load, since each fetch returns up to a megabyte.
	ConcurrentFetches = 16
	// PropagationTime is how long a new topic or ACL may take to reach all brokers.
	PropagationTime = 3 * time.Second
	// StalledAfter is how long a read may make no progress before the status and the log show why. It keeps a leader
	// election or an ordinary transaction out of them.
	StalledAfter = 5 * time.Second
)

// RetryBackoff is the delay between the attempts of a read.
var RetryBackoff = wait.Doubling(10*time.Millisecond, time.Second)

var errNoResponse = errors.New("waiting for the brokers")

// Progress tracks when a read last advanced, and what it has been waiting for since. Its owner guards it with a mutex.
type Progress struct {
	advancedAt time.Time
	obstacle   error // why the read has not finished; nil before it begins, while it is paused, or once it is cleared
}

// Advance records that the read has begun or has received records, and now waits for the next response.
func (p *Progress) Advance() {
	p.advancedAt = time.Now()
	p.obstacle = errNoResponse
}

// SetObstacle records why the last attempt has failed. nil clears the obstacle, so that an idle reader is not stalled.
func (p *Progress) SetObstacle(err error) { p.obstacle = err }

// Obstacle returns why the read has not finished, however briefly that has lasted, or nil.
func (p *Progress) Obstacle() error { return p.obstacle }

// SinceAdvance returns how long the read has made no progress.
func (p *Progress) SinceAdvance() time.Duration { return time.Since(p.advancedAt) }

// StalledBy returns the obstacle if the read has made no progress for [StalledAfter], and otherwise nil.
func (p *Progress) StalledBy() error {
	if p.SinceAdvance() < StalledAfter {
		return nil
	}
	return p.obstacle
}

// pause hides the obstacle until resume is called. The time in between does not count toward a stall.
func (p *Progress) pause() (resume func()) {
	pausedAt := time.Now()
	obstacle := cmp.Or(p.obstacle, errNoResponse)
	p.obstacle = nil
	return func() {
		p.obstacle = obstacle
		p.advancedAt = p.advancedAt.Add(time.Since(pausedAt))
	}
}

// OfProducer returns the words that follow "open transaction" in an error, such as ` of "billing/0"`. It names the
// producer ID only if the transactional ID is empty.
func OfProducer(transactionalID string, producerID int64) string {
	if transactionalID != "" {
		return fmt.Sprintf(" of %q", transactionalID)
	}
	return fmt.Sprint(" of producer ", producerID)
}
