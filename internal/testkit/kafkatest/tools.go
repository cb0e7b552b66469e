package kafkatest

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
)

// MissingError reports that Java or Maven is missing.
type MissingError struct {
	// Tool is the program: "java", "mvn".
	Tool string
	// Reason says what the machine lacks.
	Reason string
}

// Error says what is missing.
func (e *MissingError) Error() string {
	return fmt.Sprintf("kafkatest: a real broker needs %s: %s", e.Tool, e.Reason)
}

var errNotUnix = &MissingError{Tool: "a unix system", Reason: "this is " + runtime.GOOS}

// Available returns a [*MissingError] if Java or Maven is missing.
func Available(ctx context.Context) error {
	if runtime.GOOS == "windows" {
		return errNotUnix
	}
	if _, _, err := findJava(ctx); err != nil {
		return err
	}
	_, err := findMaven()
	return err
}

var javaVersion = regexp.MustCompile(`^\S+ (\d+)`)

// findJava returns the path of Java 17 or newer and what java --version prints.
func findJava(ctx context.Context) (path, version string, err error) {
	path, err = exec.LookPath("java")
	if err != nil {
		return "", "", &MissingError{Tool: "java", Reason: "Java 17 or newer is not on the PATH"}
	}
	// Java prints its warnings before the version, unless its log is off. One JVM warns, for example,
	// if another that starts at the same moment has locked its file of performance data.
	out, err := run(ctx, "", path, "-Xlog:disable", "--version")
	if ctx.Err() != nil {
		return "", "", context.Cause(ctx)
	}
	if err != nil { // Java 8 knows neither flag
		return "", "", &MissingError{Tool: "java", Reason: fmt.Sprintf("%s does not report its version, 17 or newer is needed: %v", path, err)}
	}
	match := javaVersion.FindSubmatch(out)
	if match == nil {
		return "", "", &MissingError{Tool: "java", Reason: fmt.Sprintf("%s printed %q instead of its version", path, out)}
	}
	major, _ := strconv.Atoi(string(match[1]))
	if major < 17 {
		return "", "", &MissingError{Tool: "java", Reason: fmt.Sprintf("%s is Java %d, 17 or newer is needed", path, major)}
	}
	return path, string(out), nil
}

// maven runs Maven in a directory, for one process at a time: all use one local
// repository.
func maven(ctx context.Context, dir string, args ...string) error {
	mvn, err := findMaven()
	if err != nil {
		return err
	}
	cache, err := cacheDir()
	if err != nil {
		return err
	}
	held, err := lock(ctx, filepath.Join(cache, "maven.lock"))
	if err != nil {
		return err
	}
	defer held.Close()
	_, err = run(ctx, dir, mvn, append([]string{"-B", "-q", "-Dstyle.color=never"}, args...)...)
	return err
}

func findMaven() (string, error) {
	path, err := exec.LookPath("mvn")
	if err != nil {
		return "", &MissingError{Tool: "mvn", Reason: "Maven is not on the PATH"}
	}
	return path, nil
}
