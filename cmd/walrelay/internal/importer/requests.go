package importer

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// exportConnector is the advice for a request whose effect the input does not show.
const exportConnector = `import the deployed connector instead, with
  curl -sSf "$CONNECT_URL/connectors/NAME" | walrelay import debezium -`

var (
	requestLine  = regexp.MustCompile(`(?m)^[ \t]*(GET|POST|PUT|PATCH|DELETE)[ \t]+(https?://|\{\{|/|[\w.-]+[:/]).*`)
	requestEnd   = regexp.MustCompile(`(?m)^(###|>|<>)`) // the next request, or a response handler
	bodyStart    = regexp.MustCompile(`(?m)^[ \t]*[{<]`)
	configPath   = regexp.MustCompile(`/config\b`)
	bareVariable = regexp.MustCompile(`("\s*:\s*)\{\{[^{}"]*\}\}(\s*[,}])`)
)

// parseRequests reads a .http file, as JetBrains IDEs and Visual Studio Code's REST Client write it.
func (f *File) parseRequests(text []byte) error {
	requests := requestLine.FindAllIndex(text, -1)
	for i, at := range requests {
		request := string(text[at[0]:at[1]])
		rest := text[at[1]:]
		if i+1 < len(requests) {
			rest = text[at[1]:requests[i+1][0]]
		}

		if end := requestEnd.FindIndex(rest); end != nil {
			rest = rest[:end[0]]
		}

		start := bodyStart.FindIndex(rest)
		if start == nil {
			continue
		}

		if err := f.addRequest(request, string(rest[start[0]:])); err != nil {
			return fmt.Errorf("the request on line %d: %w", 1+bytes.Count(text[:at[0]], []byte("\n")), err)
		}
	}
	return nil
}

// addRequest adds the connector that a request creates or replaces, and ignores requests to other
// APIs. target contains the method and the URL.
func (f *File) addRequest(target, body string) error {
	body = strings.TrimSpace(body)
	switch {
	case strings.Contains(target, "/connector-plugins/"): // only validates
		return nil
	case strings.Contains(target, "PATCH") && configPath.MatchString(target):
		return errors.New("it changes only some properties: " + exportConnector)
	case strings.Contains(body, `"connector.class"`) && strings.HasPrefix(body, "{"):
		return f.parseJSON([]byte(bareVariable.ReplaceAllString(body, `$1"`+unknownValue+`"$2`)))
	case !strings.Contains(target, "/connectors") || strings.Contains(target, "/offsets"):
		return nil
	case strings.HasPrefix(body, "@"), strings.HasPrefix(body, "<"):
		return errors.New("its body is in another file: import that file")
	}
	return errors.New("its body is not a connector's JSON, or is computed: " + exportConnector)
}
