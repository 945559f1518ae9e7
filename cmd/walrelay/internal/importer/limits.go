package importer

import (
	"fmt"
	"regexp"

	"go.yaml.in/yaml/v3"

	"walrelay/internal/commalist"
)

// The time to read and translate a file grows faster than these counts.
const (
	maxKeys    = 5000 // of a YAML mapping, and properties of a configuration
	maxEntries = 1000 // of a list, and tables of a file; a relay runs at most 256 pipelines
)

// expandedList matches the properties whose entries are translated one by one. The match omits a
// transform's alias, so an error can quote it.
var expandedList = regexp.MustCompile(`^(table\.include\.list|table\.whitelist|transforms)$|table\.fields\.additional\.placement$`)

// checkMappings runs before a document is decoded, because the decoder compares each pair of a mapping's keys, and
// builds an error for each pair of duplicates.
func checkMappings(node *yaml.Node) error {
	if node.Kind == yaml.MappingNode {
		if len(node.Content) > 2*maxKeys {
			return fmt.Errorf("line %d: a mapping has more than %d keys: give only the connector's configuration", node.Line, maxKeys)
		}

		seen := make(map[string]yaml.Kind)
		for i := 0; i < len(node.Content); i += 2 {
			key := node.Content[i]
			if seen[key.Value] == key.Kind {
				return fmt.Errorf("line %d: invalid YAML: remove the duplicate key", key.Line)
			}
			seen[key.Value] = key.Kind
		}
	}

	for _, child := range node.Content {
		if err := checkMappings(child); err != nil {
			return err
		}
	}
	return nil
}

func checkPropertyCount(n int) error {
	if n > maxKeys {
		return fmt.Errorf("a configuration has more than %d properties: give only the connector's own", maxKeys)
	}
	return nil
}

// checkLists limits the work that the file's connectors cause.
func (f *File) checkLists() error {
	tables := 0
	for _, c := range f.connectors {
		for _, key := range c.keys("") {
			if expandedList.MatchString(key) && len(commalist.Split(c.peek(key))) > maxEntries {
				return fmt.Errorf("%s has more than %d entries: keep only those of the outbox", expandedList.FindString(key), maxEntries)
			}
		}

		tables += max(1, len(commalist.Split(c.peek("table.include.list"))), len(commalist.Split(c.peek("table.whitelist"))))
		if tables > maxEntries {
			return fmt.Errorf("the connectors have more than %d tables: import them separately", maxEntries)
		}
	}
	return nil
}
