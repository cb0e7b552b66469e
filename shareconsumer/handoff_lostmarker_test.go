package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// These tests pin down the limits in "A prepared claim without its marker" of docs/reference/claim-log.md.

const saysLostMarker = "Kafka has lost the marker of a claim"

// withoutMarker calls end while a topic has no leader, so that the transaction ends without a marker there.
func (p *handOff) withoutMarker(topic string, end func() error) {
	p.Helper()
	restore, err := p.emb.TakeOffline(topic, 0)
	require.NoError(p, err)
	require.NoError(p, end())
	p.work(time.Second)
	restore()
}

// commitForDeadWriter prepares a transaction, kills its writer, and commits without the marker in a topic.
func (p *handOff) commitForDeadWriter(markerless string) {
	p.Helper()
	resumed := p.resume(p.prepare())
	p.nc.Close()
	p.withoutMarker(markerless, func() error { return resumed.Commit(p.Ctx()) })
}

// abortForDeadWriter is commitForDeadWriter with an abort.
func (p *handOff) abortForDeadWriter(markerless string) {
	p.Helper()
	resumed := p.resume(p.prepare())
	p.nc.Close()
	p.withoutMarker(markerless, func() error { return resumed.Abort(p.Ctx()) })
}

// restartWriter takes over the writer's ID, and prepares a transaction with the bills and the claim of recs.
func (p *handOff) restartWriter(recs ...*shareconsumer.Record) {
	p.Helper()
	p.s = p.session("writer-"+p.group, txnsession.TransactionTimeout(handOffTimeout))
	p.bill(p.c, p.s, recs...)
	_, err := p.s.Prepare(p.Ctx())
	require.NoError(p, err)
}

// pollNew writes the record c, and polls it.
func (p *handOff) pollNew() *shareconsumer.Record {
	p.Helper()
	p.write("c")
	return p.poll(p.c, 1)[0]
}

func TestMemberLearnsTheOutcomeOfAPreparedClaimWithoutAMarker(t *testing.T) {
	t.Parallel()
	t.Run("commit", func(t *testing.T) {
		embeddedHandOff(t, func(p *handOff) {
			p.commitForDeadWriter(p.log)
			p.succeed()
			p.skips()
			p.logged(saysLostMarker)
			require.Equal(p, []string{"a", "b"}, p.billed())
		})
	})
	t.Run("abort", func(t *testing.T) {
		embeddedHandOff(t, func(p *handOff) {
			p.abortForDeadWriter(p.log)
			p.succeed()
			p.finishAgain(2)
			p.logged(saysLostMarker)
		})
	})
}

func TestRestartedWriterRepairsTheMarkerOfItsPreparedTransaction(t *testing.T) {
	t.Parallel()
	for name, topic := range map[string]func(*handOff) string{
		"in the claim log": func(p *handOff) string { return p.log },
		"in the output":    func(p *handOff) string { return p.bills },
	} {
		t.Run(name, func(t *testing.T) {
			embeddedHandOff(t, func(p *handOff) {
				p.commitForDeadWriter(topic(p))
				p.succeed()
				p.restartWriter(p.pollNew())
				p.abort()
				require.Equal(p, map[string]int{"c": 1}, values(p.poll(p.c, 1)))
				for range 2 { // the first may list a and b as skipped
					batch, _ := p.c.Poll(p.Within(30*time.Second), 0)
					require.Empty(p, batch.Records)
				}
				require.Equal(p, []string{"a", "b"}, p.billed())
			})
		})
	}
}

// A partition whose add the coordinator has forgotten gets no marker either. The repair does not cover that.
func TestPreparedTransactionWithAForgottenPartitionTakesTheNextOutcome(t *testing.T) {
	t.Parallel()
	t.Run("a committed claim: its records wait, and are then processed again", func(t *testing.T) {
		embeddedHandOff(t, func(p *handOff) {
			p.commitForDeadWriter(p.log)
			p.succeed(netclient.RepairLostMarkers(false))
			p.pollInVain(handOffTimeout + 20*time.Second)
			require.Equal(p, []string{"a", "b"}, p.billed())
			p.restartWriter(p.pollNew())
			p.abort()
			require.Equal(p, map[string]int{"a": 1, "b": 1, "c": 1}, values(p.poll(p.c, 3)))
		})
	})
	t.Run("committed output: its records are finished, and the output is lost", func(t *testing.T) {
		embeddedHandOff(t, func(p *handOff) {
			p.commitForDeadWriter(p.bills)
			p.succeed(netclient.RepairLostMarkers(false))
			p.skips()
			p.restartWriter(p.pollNew())
			p.abort()
			require.Empty(p, p.billed())
		})
	})
	t.Run("an aborted claim: its records are skipped", func(t *testing.T) {
		embeddedHandOff(t, func(p *handOff) {
			p.abortForDeadWriter(p.log)
			p.succeed(netclient.RepairLostMarkers(false))
			p.restartWriter(p.pollNew())
			p.commit()
			p.skips()
			require.Equal(p, []string{"c"}, p.billed())
		})
	})
	t.Run("aborted output: it appears beside that of the retry", func(t *testing.T) {
		embeddedHandOff(t, func(p *handOff) {
			p.abortForDeadWriter(p.bills)
			p.succeed(netclient.RepairLostMarkers(false))
			p.restartWriter(p.poll(p.c, 2)...)
			p.commit()
			require.Equal(p, []string{"a", "b", "a", "b"}, p.billed())
		})
	})
}
