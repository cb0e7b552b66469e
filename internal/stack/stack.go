// Package stack grows a new goroutine's stack in one step. Go would otherwise grow it in the middle of a deep call,
// perhaps twice, and must then adjust every frame. That takes about a tenth of an idle share consumer's CPU time.
package stack

import "runtime"

// GrowTo4K gives the calling goroutine a stack of at least 4 KiB.
//
//go:noinline
func GrowTo4K() {
	var frame [2 << 10]byte
	runtime.KeepAlive(&frame)
}

// GrowTo8K gives the calling goroutine a stack of at least 8 KiB.
//
//go:noinline
func GrowTo8K() {
	var frame [4 << 10]byte
	runtime.KeepAlive(&frame)
}
