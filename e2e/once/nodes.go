package once

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// disturbNodes kills and restarts the nodes in turn until input is done. The next kill waits
// until the node is back in sync. If it returns nil, all nodes are running.
func (r *run) disturbNodes(ctx, input context.Context) error {
	if r.cfg.NodeKills > 0 {
		return r.killNodes(ctx)
	}
	input, cancel := context.WithTimeout(input, r.cfg.Duration) // do not further delay input that is behind schedule
	defer cancel()
	began := time.Now()
	for round := 0; wait.Sleep(input, time.Until(began.Add(time.Duration(round+1)*r.cfg.KillNodeEvery))); round++ {
		if err := r.disturbNode(ctx, round, false); err != nil {
			return err
		}
	}
	return nil
}

// killNodes kills a node Config.NodeKills times, each time right after a commit, whose markers may
// not be written yet. Every third outage is longer than the transaction timeout.
func (r *run) killNodes(ctx context.Context) error {
	began := time.Now()
	for round := range r.cfg.NodeKills {
		wait.Sleep(ctx, time.Until(began.Add(time.Duration(round+1)*r.cfg.KillNodeEvery)))
		before := r.inputsInOutput()
		if !await(ctx, waitTimeout, func() bool { return r.inputsInOutput() > before }) {
			return fmt.Errorf("the output has not grown for %v\n%s", waitTimeout, r.describeStall(ctx, strconv.Itoa(before)))
		}
		if r.cfg.Table && round%longOutageEvery == 0 { // members that survive may never restore
			if err := r.inject(ctx, ctx, round/longOutageEvery%len(r.workers), fault{kind: kills, at: nowhere}); err != nil {
				return err
			}
		}
		select {
		case <-r.commits:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		var err error
		if isLong := (round+1)%longOutageEvery == 0; isLong && r.cfg.Unreplicated {
			err = r.killBetweenWrites(ctx)
		} else {
			err = r.disturbNode(ctx, round, isLong)
		}
		if err != nil {
			return err
		}
	}
	r.hadEachFault.Store(true)
	return nil
}

// disturbNode kills a node and restarts it, after the transaction timeout if isLong is set.
func (r *run) disturbNode(ctx context.Context, round int, isLong bool) error {
	defer r.beginNodeFault()()
	node := 1 + round%r.c.Spec().Nodes
	if r.cfg.Unreplicated {
		node = victim
	}
	if err := r.killNode(node); err != nil {
		return err
	}
	if isLong {
		r.stayDown(ctx)
	}
	if err := r.restartNode(ctx, node); err != nil || r.c.Spec().Nodes == 1 || r.cfg.Unreplicated {
		return err
	}
	return r.moveLeadersTo(ctx, node, round)
}

func (r *run) killNode(node int) error {
	r.cfg.Log("node %d is killed", node)
	r.add(nodeKills, 1)
	return r.c.Kill(node)
}

func (r *run) restartNode(ctx context.Context, node int) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	if err := r.c.Restart(ctx, node); err != nil {
		return err
	}
	r.cfg.Log("node %d is back up", node)
	return nil
}

// moveLeadersTo gives a restarted node, which leads nothing, a partition and a coordinator from nodes that
// keep running.
func (r *run) moveLeadersTo(ctx context.Context, node, round int) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	topic := []string{claimTopic, inputTopic, outputTopic, inputTopic}[round%4]
	if topic == claimTopic && r.cfg.Table {
		topic = changelogTopic
	} else if topic == claimTopic && !r.cfg.hasClaimLog() {
		topic = outputTopic
	}
	if err := r.c.MoveLeader(ctx, topic, 0, node); err != nil {
		return err
	}
	r.add(leaderMoves, 1)

	var coordinator string
	var err error
	switch {
	case round%3 == 0 && !r.cfg.Loop.isConsumerGroup():
		coordinator, err = "the share coordinator", r.c.MoveLeader(ctx, "__share_group_state", 0, node)
	case round%3 == 1:
		coordinator, err = "the group's coordinator", r.c.MoveLeader(ctx, "__consumer_offsets", 0, node)
	default:
		id := transactionalID(round % workers) // the IDs of loops in the same partition move too
		coordinator, err = "the coordinator of "+id, r.c.MoveCoordinator(ctx, id, node)
	}
	if err != nil {
		return err
	}
	r.add(coordinatorMoves, 1)
	r.cfg.Log("node %d has become the leader of %s-0 and %s", node, topic, coordinator)
	return nil
}
