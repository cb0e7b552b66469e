package dlq

import "slices"

// Groups are the consumer groups and share groups of a cluster.
type Groups struct {
	// MayBeHidden reports that a missing DESCRIBE ACL may hide groups.
	MayBeHidden bool
	// Err is any other reason why groups may be missing.
	Err error
	// IsComplete reports that the brokers have confirmed that no group is hidden or missing.
	IsComplete bool

	byTopic map[string][]group // sorted by name
}

// groupKind is a group's type in ListGroups, in lowercase.
type groupKind string

const (
	kindUnreported groupKind = "" // before Kafka 3.8, which has only classic groups
	kindClassic    groupKind = "classic"
	kindConsumer   groupKind = "consumer"
	kindShare      groupKind = "share"
)

type group struct {
	name        string
	kind        groupKind
	coordinator int32
	isEmpty     bool
	committed   []string // the topics in which it has offsets
	subscribed  []string // the topics of its live members
}

func groupsByTopic(all []group) map[string][]group {
	byTopic := make(map[string][]group)
	for _, g := range all {
		topics := slices.Concat(g.committed, g.subscribed)
		slices.Sort(topics)
		for _, topic := range slices.Compact(topics) {
			byTopic[topic] = append(byTopic[topic], g)
		}
	}
	return byTopic
}

// Readers are the groups that have offsets in a topic or subscribe to it.
type Readers struct {
	topic  string
	groups []group
}

// ReadersOf returns a topic's readers.
func (gs *Groups) ReadersOf(topic string) Readers { return Readers{topic, gs.byTopic[topic]} }

// IsReader reports whether a group has offsets in any topic, or subscribes to one.
func (gs *Groups) IsReader(name string) bool {
	for _, readers := range gs.byTopic {
		if slices.ContainsFunc(readers, func(g group) bool { return g.name == name }) {
			return true
		}
	}
	return false
}

// Has reports whether a group is known to read the topic. Old offsets do not count if the group's members
// now subscribe to other topics only.
func (rs Readers) Has(name string) bool {
	return slices.ContainsFunc(rs.groups, func(g group) bool {
		return g.name == name && (len(g.subscribed) == 0 || slices.Contains(g.subscribed, rs.topic))
	})
}

// IsIdle reports whether a reader has no members.
func (rs Readers) IsIdle(name string) bool {
	return slices.ContainsFunc(rs.groups, func(g group) bool { return g.name == name && g.isEmpty })
}

// isReading reports whether a group has members that read the topic.
func (rs Readers) isReading(name string) bool { return rs.Has(name) && !rs.IsIdle(name) }

// HasStopped reports whether some group has offsets in the topic, but no member that reads it.
func (rs Readers) HasStopped() bool {
	return slices.ContainsFunc(rs.groups, func(g group) bool { return !rs.isReading(g.name) })
}

// Except returns the names of all readers but one.
func (rs Readers) Except(name string) (others []string) {
	for _, g := range rs.groups {
		if g.name != name {
			others = append(others, g.name)
		}
	}
	return others
}

// OwnerOf returns the group that has failed to process a letter, or "" if that is not known.
//
// A letter may have only a connector.name. That is a loop's group, while the group of a connector or sink is
// connect-NAME by default. But a sink named billing may use any share group, beside an unrelated group billing.
// So a name counts only if no other reader of the source could have written the letter:
//
//   - A letter from Kafka Connect belongs to connect-NAME.
//   - A letter from a ktxn loop or sink belongs to NAME or connect-NAME, whichever reads the source. Its group is
//     unknown if both do, or if some other share group reads the source.
func (gs *Groups) OwnerOf(l Letter) (owner string) {
	if l.Group != "" || gs.MayBeHidden || gs.Err != nil {
		return l.Group
	}
	name := l.Connector()
	isOurs := !l.isFromConnect()
	for _, g := range gs.byTopic[l.SourceTopic] {
		isNamed := g.name == "connect-"+name || isOurs && g.name == name
		switch {
		case isNamed && owner == "":
			owner = g.name
		case isNamed, isOurs && g.kind == kindShare:
			return ""
		}
	}
	return owner
}
