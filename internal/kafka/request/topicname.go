package request

import "strings"

// MaxTopicLen is the length of the longest topic name.
const MaxTopicLen = 249

// IsValidTopic reports whether brokers accept name for a topic.
func IsValidTopic(name string) bool {
	isIllegal := func(c rune) bool {
		return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '.' && c != '_' && c != '-'
	}
	return name != "" && len(name) <= MaxTopicLen && name != "." && name != ".." && !strings.ContainsFunc(name, isIllegal)
}
