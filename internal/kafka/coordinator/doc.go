// Package coordinator holds what sessions and ledgers both know about a transaction coordinator: the
// identities that it assigns, the partitions that it tracks, and the requests that both send to it.
package coordinator
