// Package sessions has the recipes that call txnsession directly to work on a share group, or to leave the commit to
// another process. They are one package because the hand-off uses declarations of the other two.
//
//   - worker.go is a worker on a share group. See docs/recipes/share-worker.md.
//   - writer.go is a writer and a committer. See docs/recipes/writer-and-committer.md.
//   - handoff.go is a share worker with a committer. See docs/recipes/share-hand-off.md.
//
// The code of docs/recipes/share-dead-letters.md calls a payment service, so it is in deadletters_internal_test.go,
// beside a stub of that service.
package sessions
