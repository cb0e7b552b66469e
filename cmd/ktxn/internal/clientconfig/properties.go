package clientconfig

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/magiconair/properties"
)

var propertiesErrorLine = regexp.MustCompile(`^properties: Line (\d+):`)

func parseProperties(text string) (map[string]string, error) {
	loader := properties.Loader{Encoding: properties.UTF8, DisableExpansion: true}
	p, err := loader.LoadBytes([]byte(text + "\n"))
	if err != nil { // it may quote a secret
		where := "a line"
		if m := propertiesErrorLine.FindStringSubmatch(err.Error()); m != nil {
			where = "line " + m[1]
		}
		return nil, fmt.Errorf(`%s is not a valid property; write name=value, and each backslash in a value as \\`, where)
	}
	return p.Map(), nil
}

var (
	// kcatOnlyLine sets a property that Java does not have.
	kcatOnlyLine = regexp.MustCompile(`(?m)^\s*(metadata\.broker\.list|sasl\.(mechanisms|username|password|oauthbearer\.client\.id)|ssl\.(ca|certificate|key)\.(location|pem))\s*=`)
	// kcatTextLine sets a name, secret or path (1) to a value with a backslash (2).
	kcatTextLine = regexp.MustCompile(`^\s*((?:sasl|ssl|https)\.[a-z.]*(?:username|password|secret|id|location))\s*=(.*\\.*)`)
	// deliberateEscape is what someone who writes for Java puts in such a value, unlike \t or \n.
	deliberateEscape = regexp.MustCompile(`\\([\\=:#!"' ]|u[[:xdigit:]]{4})`)
	// independentLine is empty, a comment or a property, rather than the rest of a value.
	independentLine = regexp.MustCompile(`^\s*($|#|[a-z]+(\.[a-z]+)+\s*=)`)
)

// escapeKcatValues rewrites a file for librdkafka, which has no escapes, in Java's syntax. Otherwise the user
// corp\tom would contain a tab. A file that was written for ktxn has the same properties but says corp\\tom,
// so a value is left alone if all of its backslashes look deliberate.
func (s *settings) escapeKcatValues(text string) string {
	if !kcatOnlyLine.MatchString(text) {
		return text
	}
	lines := strings.Split(text+"\n", "\n")
	for i, line := range lines {
		m := kcatTextLine.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		rest := deliberateEscape.ReplaceAllString(m[2], "")
		isContinued := strings.HasSuffix(rest, `\`) && !independentLine.MatchString(lines[i+1])
		if strings.Contains(rest, `\`) && !isContinued {
			lines[i] = strings.ReplaceAll(line, `\`, `\\`)
			s.notef("a backslash in %s was kept, as kcat does; if it is a Java escape, put the plain value in %s", m[1], variableOf(m[1]))
		} else {
			s.notef("a backslash in %s was read as a Java escape; to keep it, set %s", m[1], variableOf(m[1]))
		}
	}
	return strings.Join(lines, "\n")
}
