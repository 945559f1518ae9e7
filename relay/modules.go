package relay

import (
	"cmp"
	"log/slog"
	"runtime/debug"
	"sync"
)

// The order of events depends on log messages of franz-go, which are not part of its API; see sink/logmessages.go.
const (
	kafkaClientModule = "github.com/twmb/franz-go"
	testedKafkaClient = "v1.22.6"
)

const unknownVersion = "unknown"

// checkClient limits the warning to one per program, however many relays that has.
var checkClient sync.Once

// dependencies returns the modules of the running program, or nil if it was built without that information.
func dependencies() []*debug.Module {
	build, ok := debug.ReadBuildInfo()
	if !ok {
		return nil
	}
	return build.Deps
}

// versionOf returns the version of a module, or that of its replacement.
func versionOf(path string, modules []*debug.Module) string {
	for _, module := range modules {
		if module.Path == path {
			return cmp.Or(cmp.Or(module.Replace, module).Version, unknownVersion)
		}
	}
	return unknownVersion
}

// warnOfUntestedClient logs a warning if another dependency of the program has changed the version of franz-go.
func warnOfUntestedClient(log *slog.Logger, modules []*debug.Module) {
	version := versionOf(kafkaClientModule, modules)
	if version == testedKafkaClient || version == unknownVersion {
		return
	}

	log.Warn("this version of franz-go is untested, and could reorder a key's events after a failed batch",
		"version", version, "tested", testedKafkaClient,
		"remedy", "use the tested version, or test this one as in docs/events/go.md#the-version-of-franz-go")
}
