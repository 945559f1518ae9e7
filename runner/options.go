// Package runner embeds walrelay in a Go service, with the settings, migrations and HTTP routes of the walrelay command:
//
//	o, err := runner.FromEnv(os.Environ(), slog.Default())
//	err = runner.Migrate(ctx, o)
//	r, err := runner.New(o)
//	go http.Serve(listener, r.Handler())
//	err = r.Run(ctx)
//
// It changes nothing that belongs to the process, such as the memory limit, GOMAXPROCS, the default logger, signal
// handlers or the environment. Users may rely on all of it except Options.Internal, but not on its subpackages.
package runner

import (
	"cmp"
	"errors"
	"log/slog"

	"walrelay/config"
	"walrelay/relay"
	"walrelay/runner/control"
)

// Options configure [Migrate] and [New]. They must come from [FromEnv].
type Options struct {
	Log       *slog.Logger // nil selects slog.Default()
	Version   string       // for the status and the metric walrelay_build_info; "embedded" by default
	Migration Migration    // only for Migrate

	// Internal is unsupported: leave it as it is.
	Internal control.Options
}

var errNoSettings = errors.New("the options have no settings: get them from runner.FromEnv")

// FromEnv reads and checks the variables of the walrelay command from environ, which has the form of [os.Environ]. If a
// name occurs twice, the last value applies. It opens no connection.
//
// Unlike the command, it ignores LOG_* and HTTP_*, and only logs a warning for an unknown name, because these may
// belong to the service. The PG* variables of libpq are always read from the process.
func FromEnv(environ []string, log *slog.Logger) (Options, error) {
	log = cmp.Or(log, slog.Default())
	all, warnings, err := config.LoadEmbedded(environ)
	for _, w := range warnings {
		log.Warn(w)
	}
	if err != nil {
		return Options{}, err
	}

	return Options{Log: log, Version: "embedded", Internal: control.Options{Pipelines: all}}, nil
}

// RelayOptions returns the settings as options for [relay.New], for a service that needs a field such as KafkaOpts or
// Registry. It refuses pipelines, tenants and shards, which only [New] runs.
func (o Options) RelayOptions() (relay.Options, error) {
	all := o.Internal.Pipelines
	switch {
	case len(all) == 0:
		return relay.Options{}, errNoSettings
	case all[0].Name != "":
		return relay.Options{}, errors.New("RELAY_PIPELINES needs several relays: unset it, or use runner.New")
	case all[0].Discovers():
		return relay.Options{}, errors.New("OUTBOX_TABLES needs several relays: use OUTBOX_TABLE, or runner.New")
	case all[0].Config.Relay.Shards > 1:
		return relay.Options{}, errors.New("RELAY_SHARDS needs several relays: use runner.New")
	}

	options := all[0].RelayOptions()
	options.Log = o.Log
	return options, nil
}
