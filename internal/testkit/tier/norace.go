//go:build !race

package tier

const hasRaceDetector = false
