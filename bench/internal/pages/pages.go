// Package pages fills in the docs' benchmark results from the results file.
//
// A page marks each result with two comments. The first calls a method of [published], in the syntax of text/template,
// and the text between them is its output:
//
//	<!-- bench .Ratio "2ms/loop/500" "kgo" -->2.58<!-- end -->
package pages

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"text/template"

	"github.com/ktxn/ktxn/bench/internal/result"
)

// These paths begin at the repository's root.
const (
	Results   = "bench/results.jsonl"
	Plot      = "docs/performance.png"
	scorecard = "txnloop/internal/scorecard/testdata/figures.txt"
)

var (
	patterns = []string{"README.md", "docs/*.md", "docs/*/*.md"}
	marked   = regexp.MustCompile(`(?s)(<!-- bench (.*?) -->)(.*?)<!-- end -->`)
)

// Update rewrites the pages whose results are outdated.
func Update(root string) error {
	outdated, err := Outdated(root)
	for path, text := range outdated {
		err = errors.Join(err, os.WriteFile(path, []byte(text), 0o600))
	}
	return err
}

// Outdated returns the new text of each page whose results differ from the file, by path.
func Outdated(root string) (_ map[string]string, failed error) {
	rows, err := result.Read(filepath.Join(root, Results))
	if err != nil {
		return nil, err
	}
	p := published{rows, filepath.Join(root, scorecard)}
	outdated := make(map[string]string)
	for _, pattern := range patterns {
		paths, _ := filepath.Glob(filepath.Join(root, pattern))
		for _, path := range paths {
			old, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			if text, err := p.fill(string(old)); err != nil {
				failed = errors.Join(failed, fmt.Errorf("%s: %w", path, err))
			} else if text != string(old) {
				outdated[path] = text
			}
		}
	}
	return outdated, failed
}

func (p published) fill(page string) (_ string, failed error) {
	// A result without an end would swallow the text up to the next one's.
	if strings.Count(page, "<!-- bench ") != len(marked.FindAllString(page, -1)) {
		return "", errors.New("a result lacks its <!-- end -->")
	}
	page = marked.ReplaceAllStringFunc(page, func(old string) string {
		parts := marked.FindStringSubmatch(old)
		var output strings.Builder
		call, err := template.New("").Parse("{{" + parts[2] + "}}")
		if err == nil {
			err = call.Execute(&output, p)
		}
		failed = errors.Join(failed, err)
		return parts[1] + output.String() + "<!-- end -->"
	})
	return page, failed
}
