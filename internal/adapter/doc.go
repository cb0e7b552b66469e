// Package adapter holds what the adapters of a member.Member share: the constructors of those that
// live in producer and shareconsumer, and the requests that more than one of them sends.
package adapter
