//go:build race

package tier

const hasRaceDetector = true
