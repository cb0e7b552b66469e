// Package sessions has workers that manage plain sessions themselves, and restart them after an error. The manual's
// recipes use a pool instead, which is shorter, so copy those. These programs stay as tests of plain sessions, because
// they must keep working for whoever has copied them.
//
//   - worker.go is a worker on a share group.
//   - writer.go is a writer and a committer.
//   - handoff.go is a share worker with a committer, and uses declarations of the other two.
//   - Package consumergroup is a loop on a consumer group.
package sessions
