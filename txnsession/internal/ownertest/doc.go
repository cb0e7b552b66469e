// Package ownertest has the randomized tests of who owns the IDs of a pool. They use only the public API.
//
// Each seed draws a cluster, a pool and its callers, and runs them on a simulated clock through lost requests and
// responses, outages, restarts of brokers, deadlines and closed sessions.
package ownertest
