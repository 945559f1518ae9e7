package importer

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/magiconair/properties"
	"github.com/tailscale/hujson"
	"golang.org/x/text/encoding/charmap"

	"walrelay/internal/plain"
)

const (
	maxFileSize = 1 << 20 // bytes; Kafka Connect stores a configuration in one record
	maxBrackets = 10_000  // bounds the recursion of the JSON parser
)

// File is a parsed configuration file.
type File struct {
	name       string
	connectors []*propertySet
	worker     *propertySet // nil if it defines none
	skipped    []string     // the other connectors of a cluster's listing
	notes      []string
}

var (
	jsonStart   = regexp.MustCompile(`\A(\s|#.*\n)*(\{|\[|//|/\*)`)
	objectStart = regexp.MustCompile(`\A\s*(\{|/\*)`)
	yamlRoot    = regexp.MustCompile(`(?m)^(apiVersion|kind|services|debezium):`)
	terraform   = regexp.MustCompile(`(?m)^\s*(resource\s+"[^"]+"|module)\s+"[^"]+"\s*\{`)
	yamlLine    = regexp.MustCompile(`(?m)^(---|\s*["']?(apiVersion|kind|config|environment|env|connectorConfiguration)["']?\s*:)`)
	codeFence   = regexp.MustCompile("(?m)^```\\w*$")
	hashLine    = regexp.MustCompile(`(?m)^[ \t]*#.*$`)
	location    = regexp.MustCompile(`(?i)line \d+(, column \d+)?`)
)

var errTerraform = errors.New(`this is Terraform, which is not evaluated: ` + exportConnector + `
or, for MSK Connect,
  aws kafkaconnect describe-connector --connector-arn ARN | walrelay import debezium -`)

// parseConfig reads the configuration of connectors, a worker or Debezium Server, in any form that
// docs/migrate/from-debezium.md lists. It executes nothing and opens no other file. Its errors never quote
// the input, which may contain secrets.
func parseConfig(name string, r io.Reader) (*File, error) {
	text, err := readText(r)
	f := &File{name: name}
	switch extension := strings.ToLower(filepath.Ext(name)); {
	case err != nil:
	case extension == ".tf", extension == ".tfvars", extension == ".hcl", terraform.Match(text):
		err = errTerraform
	case extension == ".yaml", extension == ".yml":
		err = f.parseYAML(text)
	case extension == ".http", extension == ".rest":
		err = f.parseRequests(text)
	case extension == ".sh", bytes.HasPrefix(text, []byte("#!")):
		err = f.parseScript(text)
	case objectStart.Match(text), jsonStart.Match(text) && !requestLine.Match(text) && !commandLine.Match(text):
		err = f.parseJSON(text)
	case yamlRoot.Match(text):
		err = f.parseYAML(text)
	case commandLine.Match(text):
		err = f.parseScript(text)
	case requestLine.Match(text):
		err = f.parseRequests(text)
	case extension == ".json":
		err = f.parseJSON(text)
	case yamlLine.Match(text):
		err = f.parseYAML(text)
	case serverVariable.Match(text):
		err = f.parseVariables(text)
	default:
		err = f.parseProperties(text)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}

	if err := f.checkLists(); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}

	return f, nil
}

// readText returns UTF-8 with LF line endings.
func readText(r io.Reader) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(r, maxFileSize+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxFileSize {
		return nil, errors.New("the file is larger than 1 MiB: give only the connector's configuration")
	}

	text = plain.Text(text)
	if at := bytes.IndexByte(text, 0); at >= 0 {
		return nil, fmt.Errorf("byte %d is NUL: save the file as UTF-8 text", at)
	}

	text = []byte(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(text)))
	text = codeFence.ReplaceAll(text, nil)
	if len(bytes.TrimSpace(text)) == 0 {
		return nil, errors.New("the input is empty")
	}
	if !utf8.Valid(text) { // Java's encoding of .properties files
		return charmap.ISO8859_1.NewDecoder().Bytes(text)
	}

	return text, nil
}

// syntaxError keeps only the location of a parser's error.
func syntaxError(format string, err error, fix string) error {
	if at := location.FindString(err.Error()); at != "" {
		return fmt.Errorf("%s: invalid %s: %s", strings.ToLower(at), format, fix)
	}
	return fmt.Errorf("invalid %s: %s", format, fix)
}

func (f *File) parseJSON(text []byte) error {
	const fix = "check the quotes, commas and brackets"
	if bytes.Count(text, []byte("["))+bytes.Count(text, []byte("{")) > maxBrackets {
		return fmt.Errorf("the file has more than %d objects and arrays: give only the connector's configuration", maxBrackets)
	}

	text, err := hujson.Standardize(append(hashLine.ReplaceAll(text, nil), '\n'))
	if err != nil {
		return syntaxError("JSON", err, fix)
	}

	var document any
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()

	if err := decoder.Decode(&document); err != nil {
		return syntaxError("JSON", err, fix)
	}

	return f.addDocument(document)
}

func (f *File) parseProperties(text []byte) error {
	values, err := readProperties(text)
	if err != nil {
		return err
	}
	return f.add(values)
}

func readProperties(text []byte) (map[string]string, error) {
	loader := properties.Loader{Encoding: properties.UTF8, DisableExpansion: true}
	parsed, err := loader.LoadBytes(append(text, '\n'))
	if err != nil {
		return nil, syntaxError("properties", err, `write name=value, and a backslash as \\`)
	}
	return parsed.Map(), nil
}

// add recognises a connector or a worker by its mandatory properties.
func (f *File) add(values map[string]string) error {
	if err := checkPropertyCount(len(values)); err != nil {
		return err
	}

	title := strings.TrimSpace("Connector " + values["name"])
	if placeholder.MatchString(title) {
		title = "Connector"
	}

	switch {
	case values["connector.class"] != "":
		f.connectors = append(f.connectors, newPropertySet(title, values))
	case configuresServer(values):
		return f.addServer(values, nil)
	case values["bootstrap.servers"]+values["key.converter"]+values["value.converter"] == "":
	case f.worker != nil:
		return errors.New("the file defines several workers: keep the one that runs the connector")
	default:
		f.worker = newPropertySet("Worker", values)
	}

	return nil
}
