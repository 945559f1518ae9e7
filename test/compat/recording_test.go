package compat

import (
	"bufio"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// line is one entry of a recording: a statement with Debezium's records, or a final task state.
type line struct {
	Config    string
	Table     string            // columns, as CREATE TABLE takes them
	Connector map[string]string // properties
	Statement string
	Row       map[string]json.RawMessage // row_to_json; null for a statement that inserts none
	Payload   *string                    `json:"payload_text"` // as PostgreSQL prints it
	Records   []record
	TaskState []struct{ State, Trace string } `json:"task_state,omitempty"`

	at string // file and line number, for messages
}

type record struct {
	Topic     string
	Partition int32
	Timestamp int64
	Key       *string
	KeyB64    *string `json:"key_b64,omitempty"` // used if the key is not valid UTF-8
	Value     *string
	ValueB64  *string `json:"value_b64,omitempty"`
	Headers   []header
}

type header struct {
	Name     string
	Value    *string
	ValueB64 *string `json:"value_b64,omitempty"`
}

// content decodes a text or base64 field. It returns nil for null.
func content(text, b64 *string) []byte {
	if b64 != nil {
		b, err := base64.StdEncoding.DecodeString(*b64)
		if err != nil {
			panic(fmt.Sprintf("a recording holds base64 that is none: %v", err))
		}
		return append([]byte{}, b...)
	}
	if text == nil {
		return nil
	}
	return append([]byte{}, *text...)
}

// readRecordings reads every .jsonl file of the folder in COMPAT_DIR, by default testdata.
func readRecordings(t *testing.T) []line {
	t.Helper()
	dir := cmp.Or(os.Getenv("COMPAT_DIR"), "testdata")
	files, err := filepath.Glob(filepath.Join(dir, "*.jsonl"))
	if err != nil || len(files) == 0 {
		t.Fatalf("%s has no .jsonl file: %v", dir, err)
	}

	var lines []line
	for _, file := range files {
		f, err := os.Open(file)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()

		scanner := bufio.NewScanner(f)
		scanner.Buffer(nil, 64<<20)
		for n := 1; scanner.Scan(); n++ {
			if strings.TrimSpace(scanner.Text()) == "" {
				continue
			}
			l := line{at: fmt.Sprintf("%s:%d", filepath.Base(file), n)}
			if err := json.Unmarshal(scanner.Bytes(), &l); err != nil {
				t.Fatalf("%s: %v", l.at, err)
			}
			lines = append(lines, l)
		}

		if err := scanner.Err(); err != nil {
			t.Fatalf("%s: %v", file, err)
		}
	}
	return lines
}
