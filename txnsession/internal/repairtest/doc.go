// Package repairtest runs the randomized tests of the repair of lost markers, which package repairsim describes.
// The one for relays needs a database, and is in e2e/databases/relaytest.
package repairtest
