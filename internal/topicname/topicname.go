// Package topicname validates topic names.
package topicname

import "strings"

// MaxLen is the length of the longest topic name.
const MaxLen = 249

// IsValid reports whether brokers accept name for a topic.
func IsValid(name string) bool {
	isIllegal := func(c rune) bool {
		return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '.' && c != '_' && c != '-'
	}
	return name != "" && len(name) <= MaxLen && name != "." && name != ".." && !strings.ContainsFunc(name, isIllegal)
}
