package sharesink

import (
	"maps"
	"slices"
	"strings"
	"unicode"
)

// knownConnectorKeys are the keys whose misspellings must not reach the task: the worker would
// silently run with the default, or without the transformations.
var knownConnectorKeys = slices.Concat(
	slices.Sorted(maps.Keys(connectorKeys)), noEffect["connector"],
	[]string{"transforms", "predicates"},
)

// intendedKey returns the known connector key that key most likely misspells, or "".
func intendedKey(key string) string {
	if parts := strings.SplitN(key, ".", 3); len(parts) == 3 && editDistance(parts[0]+"."+parts[1], "consumer.override") <= 2 {
		return "consumer.override." + parts[2]
	}
	return nearest(key, knownConnectorKeys, func(got, want []string) bool {
		return want[0] == "errors" && lacksOneWord(got, want) // errors.deadletterqueue.topic
	})
}

var (
	knownWorkerKeys = append(slices.Sorted(maps.Keys(workerKeys)), "config.providers")
	// readConsumerSettings have an effect, and knownConsumerSettings also include the rejected ones.
	readConsumerSettings  = append(slices.Sorted(maps.Keys(consumerSettings)), "group.protocol", "share.acknowledgement.mode")
	knownConsumerSettings = slices.Concat(readConsumerSettings, []string{"auto.offset.reset", "group.id", "isolation.level"})
)

// workerKeyMistake says what is wrong with a worker key that ParseConfig does not read, or returns "".
// Connect ignores unknown keys and each vendor adds its own, so no list of harmless keys is complete.
func workerKeyMistake(key string) string {
	if words := wordsOf(key); len(words) > 1 && editDistance(words[0], "consumer") <= 2 {
		switch intended := nearest(strings.Join(words[1:], "."), knownConsumerSettings, isShortened); {
		case intended != "":
			return "unknown share consumer setting: did you mean consumer." + intended + "?"
		case words[1] == "share":
			return "unknown share consumer setting: set the group's settings with shareconsumer.SetGroupConfig"
		}
	}
	if connectorKeys[key] != nil && !strings.HasPrefix(key, "errors.log.") || isAtOrBelow(key, "consumer.override") {
		return "unknown worker key: it belongs in the connector's properties"
	}
	if intended := nearest(key, knownWorkerKeys, isShortened); intended != "" {
		return "unknown worker key: did you mean " + intended + "?"
	}
	return ""
}

// nearest returns the candidate that key most likely misspells, or "". isShortFor reports whether
// the words of key abbreviate those of a candidate.
func nearest(key string, candidates []string, isShortFor func(got, want []string) bool) string {
	got := wordsOf(key)
	best, fewest := "", 3
	for _, known := range candidates {
		want := wordsOf(known)
		edits := editDistance(strings.Join(got, ""), strings.Join(want, ""))
		switch {
		case slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))), // max.tasks
			isShortFor(got, want):
			edits = min(edits, 1)
		case edits == 2 && len(known) <= 10: // two edits turn a short word into another one
			continue
		}
		if edits < fewest {
			best, fewest = known, edits
		}
	}
	return best
}

// wordsOf returns the lowercase words of a key, whatever separates them.
func wordsOf(key string) []string {
	return strings.FieldsFunc(strings.ToLower(key), func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}

// isShortened reports whether got lacks one word of want, or is a run of at least half of its words.
func isShortened(got, want []string) bool {
	isRun := strings.Contains(strings.Join(want, "."), strings.Join(got, "."))
	return lacksOneWord(got, want) || isRun && len(got) > 1 && 2*len(got) >= len(want)
}

// lacksOneWord reports whether got is want without one word other than its first. Keys of three
// words or fewer do not count, since too little of them would be left.
func lacksOneWord(got, want []string) bool {
	if len(want) <= 3 {
		return false
	}
	for i := 1; i < len(want); i++ {
		if slices.Equal(got, slices.Concat(want[:i], want[i+1:])) {
			return true
		}
	}
	return false
}

// editDistance returns how many insertions, deletions, replacements and swaps of adjacent bytes
// turn a into b.
func editDistance(a, b string) int {
	older, last, row := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		older, last, row = last, row, older
		row[0] = i + 1
		for j := range len(b) {
			replace := last[j]
			if a[i] != b[j] {
				replace++
			}
			row[j+1] = min(replace, last[j+1]+1, row[j]+1)
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				row[j+1] = min(row[j+1], older[j-1]+1)
			}
		}
	}
	return row[len(b)]
}
