//go:build long && !race

package explore

const raceEnabled = false
