package kafkatest

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// CompileJava compiles a Java file into dir, against the jars of the cluster's release. It returns the
// command that runs the class with the file's name. javac must be on the PATH.
func CompileJava(ctx context.Context, c *Cluster, file, dir string) ([]string, error) {
	inst, err := install(ctx, c.spec.Version)
	if err != nil {
		return nil, err
	}
	if _, err := run(ctx, "", "javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", inst.classpath, "-d", dir, file); err != nil {
		return nil, err
	}
	return slices.Concat([]string{inst.java}, fastJVM, []string{
		tmpFlag(dir), "-Xmx256m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"-cp", inst.classpath + string(os.PathListSeparator) + dir, strings.TrimSuffix(filepath.Base(file), ".java"),
	}), nil
}
