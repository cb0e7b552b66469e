package main

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/coordquery"
	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// A replay commits its position twice: as a group's offsets, which lag monitors can read, and in a
// compacted topic. Brokers delete the offsets of an idle group after a week, and the next replay would
// then repeat the last one. The higher of the two counts.
//
// Storing the positions among the dead letters was rejected, because every other reader would see them.
// So was deleting the replayed records, which is not atomic with the commit.

// dlqStepTimeout bounds each transaction and each other step of a replay, including its retries.
const dlqStepTimeout = time.Minute

func withDLQStepTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, dlqStepTimeout, fmt.Errorf("no progress for %v", dlqStepTimeout))
}

// replayName returns the transactional ID, the group and the position topic for replaying a dead-letter
// topic. It is a stored format: with another name, a replay would start over.
func replayName(topic string) string {
	name := "ktxn-replay-" + topic
	if len(name) <= request.MaxTopicLen {
		return name
	}
	sum := sha256.Sum256([]byte(topic))
	return fmt.Sprintf("%s-%x", name[:request.MaxTopicLen-17], sum[:8])
}

// storedPosition is the value of a record in the position topic. The key is the partition in decimal.
type storedPosition struct {
	Version int    `json:"version"`
	TopicID string `json:"topic_id"` // TopicID identifies the dead-letter topic, so that a recreated one starts over.
	Offset  int64  `json:"offset"`   // Offset is the next offset to replay.
}

const storedPositionVersion = 1

func encodedID(s *query.Snapshot) string { return base64.RawURLEncoding.EncodeToString(s.ID[:]) }

func positionRecord(letters *query.Snapshot, partition int32, offset int64) (*kgo.Record, error) {
	value, err := json.Marshal(storedPosition{storedPositionVersion, encodedID(letters), offset})
	return &kgo.Record{Topic: replayName(letters.Name), Key: []byte(strconv.Itoa(int(partition))), Value: value}, err
}

// replayState is a dead-letter topic, and how far it has been replayed.
type replayState struct {
	letters *query.Snapshot
	// positions has the next offset to replay in the partitions that were replayed before.
	positions map[int32]int64
	// hasTopic reports whether the position topic exists.
	hasTopic bool
	// isOpen reports whether the position topic has an open transaction.
	isOpen bool
}

// next returns the offset at which the replay of a partition continues.
func (s *replayState) next(partition int32) int64 {
	return max(s.positions[partition], s.letters.Partitions[partition].Start)
}

// remaining returns how many offsets, markers included, are left to replay.
func (s *replayState) remaining() (n int64) {
	for i, p := range s.letters.Partitions {
		n += max(0, p.End-s.next(int32(i)))
	}
	return n
}

// scan calls visit with the pending records from a place on, in the order of a replay, until it returns false.
func (s *replayState) scan(ctx context.Context, from dlq.Place, visit func(dlq.Letter) bool) error {
	enough := errors.New("enough")
	for ; int(from.Partition) < len(s.letters.Partitions); from = (dlq.Place{Partition: from.Partition + 1}) {
		err := s.letters.Read(ctx, from.Partition, max(from.Offset, s.next(from.Partition)), func(records []*kgo.Record, _ int64) error {
			for _, r := range records {
				if !visit(dlq.Parse(r)) {
					return enough
				}
			}
			return nil
		})
		if errors.Is(err, enough) {
			break
		} else if err != nil {
			return err
		}
	}
	return nil
}

// scanReplayed calls visit with the dead letters that a replay has sent or skipped.
func (s *replayState) scanReplayed(ctx context.Context, visit func(dlq.Letter)) error {
	replayed := *s.letters
	replayed.Partitions = slices.Clone(replayed.Partitions)
	for i, p := range replayed.Partitions {
		replayed.Partitions[i].End = min(p.End, s.next(int32(i)))
		if err := replayed.Read(ctx, int32(i), p.Start, func(records []*kgo.Record, _ int64) error {
			for _, r := range records {
				if l := dlq.Parse(r); l.IsDeadLetter() {
					visit(l)
				}
			}
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

func isDLQDenial(err error) bool {
	return errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed)
}

// readReplayState takes a snapshot of a dead-letter topic, and reads the replay's position in each partition.
func readReplayState(ctx context.Context, c *cluster, topic string) (*replayState, error) {
	s := &replayState{positions: make(map[int32]int64)}
	name := replayName(topic)
	stored, err := s.readStored(ctx, c, name)
	if err != nil {
		return nil, err
	}
	if err := s.readGroupOffsets(ctx, c, topic); err != nil {
		return nil, err
	}
	// The snapshot is taken last, or a running replay could move the positions past its end.
	s.letters, err = query.TakeSnapshot(ctx, door.Of(c.nc), topic)
	if err != nil {
		return nil, err
	}
	for i, p := range s.letters.Partitions {
		partition := int32(i)
		if at, ok := stored[partition]; ok && at.TopicID == encodedID(s.letters) {
			s.positions[partition] = max(s.positions[partition], at.Offset)
		}
		if at := s.positions[partition]; at > p.HighWatermark {
			return nil, fmt.Errorf("partition %d of topic %q ends at offset %d, before the replay position %d; if it has lost records, set the offsets of group %q to the first that are not replayed, and delete the topic of that name",
				partition, topic, p.HighWatermark, at, name)
		}
	}
	return s, nil
}

// readStored returns the latest position of each partition in the position topic. It also sets hasTopic and isOpen.
func (s *replayState) readStored(ctx context.Context, c *cluster, name string) (map[int32]storedPosition, error) {
	stored := make(map[int32]storedPosition)
	topic, err := query.TakeSnapshot(ctx, door.Of(c.nc), name)
	if errors.Is(err, query.ErrTopicMissing) {
		return stored, nil
	}
	if err != nil {
		return nil, err
	}
	s.hasTopic = true
	s.isOpen = topic.Partitions[0].IsHeld()
	return stored, topic.Read(ctx, 0, topic.Partitions[0].Start, func(records []*kgo.Record, _ int64) error {
		for _, r := range records {
			var at storedPosition
			partition, err := strconv.ParseInt(string(r.Key), 10, 32)
			if err != nil || json.Unmarshal(r.Value, &at) != nil || at.Version != storedPositionVersion {
				return fmt.Errorf("offset %d of topic %q is not a replay position, or was written by a newer release of ktxn", r.Offset, name)
			}
			stored[int32(partition)] = at
		}
		return nil
	})
}

// readGroupOffsets sets the positions to the committed offsets of the replay's group.
func (s *replayState) readGroupOffsets(ctx context.Context, c *cluster, topic string) error {
	ctx, cancel := withDLQStepTimeout(ctx)
	defer cancel()
	group := replayName(topic)
	offsets, err := coordquery.Retry(ctx, func() (kadm.OffsetResponses, error) { return c.adm.FetchOffsets(ctx, group) })
	if errors.Is(err, kerr.GroupIDNotFound) {
		return nil
	}
	if err == nil {
		err = offsets.Error()
	}
	if err != nil {
		return fmt.Errorf("reading the offsets of group %q: %w", group, transport.DeniedGroup(err, kmsg.ACLOperationRead, group))
	}
	for partition, o := range offsets[topic] {
		if o.At >= 0 {
			s.positions[partition] = o.At
		}
	}
	return nil
}

// createPositionTopic creates the position topic with as many replicas as the dead letters have, and
// waits until a broker knows it.
func createPositionTopic(ctx context.Context, c *cluster, topic string) error {
	ctx, cancel := withDLQStepTimeout(ctx)
	defer cancel()
	name := replayName(topic)
	tc := door.Of(c.nc)
	described, err := c.adm.ListTopics(ctx, topic)
	if err != nil {
		return explainCreationFailure(err, name)
	}
	replicas := int16(described[topic].Partitions.NumReplicas())
	isCreated := false
	return query.RetryWithFreshMetadata(ctx, tc, name, func() (bool, error) {
		if !isCreated { // with ZooKeeper, TOPIC_ALREADY_EXISTS may mean that a deletion is pending
			_, err := c.adm.CreateTopic(ctx, 1, replicas, map[string]*string{"cleanup.policy": new("compact")}, name)
			if err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
				return false, explainCreationFailure(err, name)
			}
			isCreated = err == nil
		}
		_, err := query.ExistingTopic(ctx, tc, name)
		return kerr.IsRetriable(err), err
	})
}

func explainCreationFailure(err error, name string) error {
	return fmt.Errorf("cannot create topic %q for the replay's position; have it created with one partition and cleanup.policy=compact: %w",
		name, transport.DeniedTopic(err, kmsg.ACLOperationCreate, name))
}

// checkPositionTopic fails if retention would delete positions.
func (a *app) checkPositionTopic(ctx context.Context, c *cluster, name string) error {
	ctx, cancel := withDLQStepTimeout(ctx)
	defer cancel()
	described, err := c.adm.DescribeTopicConfigs(ctx, name)
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		a.notef("Cannot verify that topic %s has cleanup.policy=compact: missing DESCRIBE_CONFIGS ACL.", name)
		return nil
	}
	if err != nil {
		return fmt.Errorf("describing topic %q: %w", name, err)
	}
	for _, topic := range described {
		for _, config := range topic.Configs {
			if policy := config.MaybeValue(); config.Key == "cleanup.policy" && policy != "compact" {
				return fmt.Errorf("set cleanup.policy of topic %q to compact; with %s, the replay's position expires and dead letters are replayed twice", name, policy)
			}
		}
	}
	return nil
}

// noteUnreachableLetters reports the dead letters that a listing or replay cannot include.
func (a *app) noteUnreachableLetters(s *replayState) {
	for i, p := range s.letters.Partitions {
		if at, ok := s.positions[int32(i)]; ok && at < p.Start {
			a.notef("Partition %d: offsets %d to %d were deleted before they were replayed.", i, at, p.Start-1)
		}
		if p.IsHeld() {
			a.notef("Partition %d: an open transaction hides offsets %d to %d. If it stays open, run", i, p.End, p.HighWatermark-1)
			fmt.Fprint(a.stderr, pasteLine(a.suggestHanging("", s.letters.Name)))
		}
	}
}
