package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
)

// strandedSearch finds the replayed dead letters whose copies are tagged for a group that has stopped
// before it got to them.
type strandedSearch struct {
	a      *app
	c      *cluster
	state  *replayState
	groups *dlq.Groups

	// to is the topic that has the copies. If it is empty, each letter's copies are in its source topic.
	to string
	// from is the stopped group to search for. If it is empty, any group matches.
	from string
	// successor is the group that would get the letters, or empty if it is not known.
	successor string
	// skipsUnreadable makes a topic without the READ ACL a warning instead of an error.
	skipsUnreadable bool
}

// strandedTopic holds stranded copies that their groups have provably not consumed, in log order.
type strandedTopic struct {
	*query.Snapshot

	copies []*dlq.Copy
}

// run returns the topics that have stranded copies, sorted by name.
func (s *strandedSearch) run(ctx context.Context) (found []strandedTopic, _ error) {
	byTopic, err := s.findCopies(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.addLetters(ctx, byTopic); err != nil {
		return nil, err
	}
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		if copies := s.proven(byTopic[topic].Stranded(s.successor)); len(copies) > 0 {
			found = append(found, strandedTopic{byTopic[topic].Snapshot, copies})
		}
	}
	return found, nil
}

// findCopies searches the topics that letters were replayed to, if any group reads them.
func (s *strandedSearch) findCopies(ctx context.Context) (map[string]*dlq.Copies, error) {
	topics := make(map[string]bool)
	if err := s.state.scanReplayed(ctx, func(l dlq.Letter) {
		if topic := cmp.Or(s.to, l.SourceTopic); !topics[topic] && len(s.groups.ReadersOf(topic).Except("")) > 0 {
			topics[topic] = true
		}
	}); err != nil {
		return nil, err
	}
	byTopic := make(map[string]*dlq.Copies)
	for _, topic := range slices.Sorted(maps.Keys(topics)) {
		readers := s.groups.ReadersOf(topic)
		if readers.HasStopped() {
			s.a.notef("Reading topic %s for records that were replayed for a stopped group.", topic)
		}
		switch copies, err := dlq.FindCopies(ctx, s.c.kgo, door.Of(s.c.nc), readers, s.from); {
		case err == nil:
			byTopic[topic] = copies
		case errors.Is(err, query.ErrTopicMissing): // its copies are gone too
		case s.skipsUnreadable && isDLQDenial(err):
			s.a.notef("Warning: no record in topic %s is sent again: %v.", topic, err)
		case errors.Is(err, dlq.ErrHeld):
			return nil, &remedyError{fmt.Errorf("%w; run the command again once it has ended, or find its writer with", err), s.a.suggestHanging("", topic)}
		default:
			return nil, err
		}
	}
	return byTopic, nil
}

// addLetters offers each replayed letter to the copies, and reports the groups whose copies cannot be found.
func (s *strandedSearch) addLetters(ctx context.Context, byTopic map[string]*dlq.Copies) error {
	const maxNotes = 20
	noted := make(map[string]bool)
	return s.state.scanReplayed(ctx, func(l dlq.Letter) {
		copies := byTopic[cmp.Or(s.to, l.SourceTopic)]
		owner := s.groups.OwnerOf(l)
		if copies == nil {
			return
		}
		copies.AddLetter(l, owner)
		isSought := owner != "" && owner != s.successor && (s.from == "" || s.from == owner)
		mayNote := !noted[owner] && len(noted) < maxNotes
		if isSought && s.to == "" && mayNote && !copies.HasOffset(owner, l.SourcePartition) {
			noted[owner] = true
			s.a.notef("Warning: cannot tell whether group %s has consumed what was replayed for it, such as dead letter %s: it has no offset in partition %d of topic %s.",
				clipHeader(owner, letterCellBytes), l.Place(), l.SourcePartition, l.SourceTopic)
		}
	})
}

// proven drops the copies of other groups than s.from, and reports and drops those that are in doubt.
func (s *strandedSearch) proven(copies []*dlq.Copy) []*dlq.Copy {
	doubted := make(map[string][]*dlq.Copy)
	copies = slices.DeleteFunc(copies, func(c *dlq.Copy) bool {
		isOfOther := s.from != "" && s.from != c.Group()
		if c.Doubt != "" && !isOfOther {
			doubted[c.Group()] = append(doubted[c.Group()], c)
		}
		return isOfOther || c.Doubt != ""
	})
	for _, group := range slices.Sorted(maps.Keys(doubted)) {
		first := doubted[group][0]
		s.a.notef("Warning: cannot tell whether group %s has consumed %s replayed for it, such as dead letter %s: %s.", group, countOf(len(doubted[group]), "record"), first.Letter, first.Doubt)
	}
	return copies
}

// strandedGroups returns the sorted names of the groups that the copies are tagged for.
func strandedGroups(topics []strandedTopic) []string {
	groups := make(map[string]bool)
	for _, t := range topics {
		for _, c := range t.copies {
			groups[c.Group()] = true
		}
	}
	return slices.Sorted(maps.Keys(groups))
}

// findStrandedLetters returns the places of the stranded letters for dlq list, and says how to send them again.
func (a *app) findStrandedLetters(ctx context.Context, c *cluster, state *replayState) (map[dlq.Place]bool, error) {
	groups, err := findDLQGroups(ctx, c, a.notef)
	if err != nil {
		return nil, err
	}
	if groups.Err != nil {
		return nil, errors.New("cannot tell which dead letters are stranded; run the command again")
	}
	topics, err := (&strandedSearch{a: a, c: c, state: state, groups: groups}).run(ctx)
	if err != nil {
		return nil, err
	}
	places := make(map[dlq.Place]bool)
	for _, t := range topics {
		for _, copied := range t.copies {
			places[copied.Letter] = true
		}
	}
	for _, group := range strandedGroups(topics) {
		a.notef("Group %s has stopped before records that were replayed for it. If a group NAME has replaced it, run", group)
		fmt.Fprint(a.stderr, pasteLine(a.suggestReassign(state.letters.Name, "NAME", group, "")))
	}
	return places, nil
}

// suggestReassign returns the command that sends a stopped group's records again, for its successor.
func (a *app) suggestReassign(topic, successor, stopped, to string) string {
	words := []string{"--group", successor, "--reassign", "--from=" + stopped}
	if to != "" {
		words = append(words, "--to="+to)
	}
	if strings.HasPrefix(topic, "-") {
		return a.suggestCommand(slices.Concat([]string{"dlq", "replay"}, words, []string{"--", topic})...)
	}
	return a.suggestCommand(slices.Concat([]string{"dlq", "replay", topic}, words)...)
}
