//go:build released

package pipeline

const relayCommits, memberCommits = releasedRelayCommits, releasedMemberCommits

func isDatabaseBehind(error) bool { return false }
