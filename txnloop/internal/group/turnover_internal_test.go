package group

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestANewRecordWaitsForOtherPartitionsOnlyWhileResponsesAreFull(t *testing.T) {
	withSizer(t, func(t *testing.T, s *fetchSizer) {
		const recordSize, partRecords = 10, 100
		ms := &membership{Source: new(Source), sizer: s, polling: polling{recordSize: recordSize}}
		ms.owned.partitions = map[partitionKey]*assignment{
			{topic: "backlog"}:         {next: 50, end: 10_000},
			{topic: "not fetched yet"}: {next: 50, end: -1},
			{topic: "slightly behind"}: {next: 50, end: 53},
			{topic: "idle"}:            {next: 50, end: 50},
			{topic: "past an old end"}: {next: 50, end: 40},
		}
		ahead := func() int {
			records, _ := ms.rotationRecords(partRecords * recordSize)
			return int(records)
		}

		s.noteResponse(0, s.limits.response)
		s.noteResponse(1, 100)
		assert.Equal(t, 2*partRecords+3, ahead(), "one broker's response is full")
		s.noteResponse(0, 100)
		assert.Zero(t, ahead(), "all responses have room")

		s.noteResponse(0, s.limits.response)
		time.Sleep(sizingPeriod) // the bubble's clock
		s.noteResponse(1, 100)
		assert.Zero(t, ahead(), "the full broker is no longer fetched from")
	})
}
