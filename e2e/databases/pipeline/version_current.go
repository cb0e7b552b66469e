//go:build !released

package pipeline

import (
	"errors"

	"github.com/ktxn/ktxn/inbox"
)

const relayCommits, memberCommits = currentRelayCommits, currentMemberCommits

func isDatabaseBehind(err error) bool { return errors.Is(err, inbox.ErrDatabaseBehind) }
