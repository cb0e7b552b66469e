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

// maxEdits is the largest editDistance that still counts as a misspelling.
const maxEdits = 2

// intendedKey returns the known connector key that key most likely misspells, or "".
func intendedKey(key string) string {
	parts := strings.SplitN(key, ".", 3)
	resemblesOverride := len(parts) == 3 && editDistance(parts[0]+"."+parts[1], "consumer.override") <= maxEdits
	if resemblesOverride {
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
	words := wordsOf(key)
	resemblesConsumerSetting := len(words) > 1 && editDistance(words[0], "consumer") <= maxEdits
	if resemblesConsumerSetting {
		intended := nearest(strings.Join(words[1:], "."), knownConsumerSettings, isShortened)
		switch {
		case intended != "":
			return "unknown share consumer setting: did you mean consumer." + intended + "?"
		case words[1] == "share":
			return "unknown share consumer setting: set the group's settings with shareconsumer.SetGroupConfig"
		}
	}
	isConnectorKey := connectorKeys[key] != nil && !strings.HasPrefix(key, "errors.log.")
	if isConnectorKey || isAtOrBelow(key, "consumer.override") {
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
	best := ""
	fewest := maxEdits + 1
	for _, known := range candidates {
		want := wordsOf(known)
		edits := editDistance(strings.Join(got, ""), strings.Join(want, ""))
		hasSameWords := slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) // max.tasks
		switch {
		case hasSameWords, isShortFor(got, want):
			edits = min(edits, 1)
		case edits == 2 && len(known) <= 10: // two edits turn a short word into another one
			continue
		}
		if edits < fewest {
			best = known
			fewest = edits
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
	isLongEnough := len(got) > 1 && 2*len(got) >= len(want)
	return lacksOneWord(got, want) || isRun && isLongEnough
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
	// row[j] is the distance between the part of a that has been read and b[:j]. last and older are the two rows before.
	row := make([]int, len(b)+1)
	last := make([]int, len(b)+1)
	older := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		unused := older
		older = last
		last = row
		row = unused
		row[0] = i + 1
		for j := range len(b) {
			replace := last[j]
			if a[i] != b[j] {
				replace++
			}
			row[j+1] = min(replace, last[j+1]+1, row[j]+1)
			isSwap := i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j]
			if isSwap {
				row[j+1] = min(row[j+1], older[j-1]+1)
			}
		}
	}
	return row[len(b)]
}
