// Package accept implements walrelay accept, which stores the settings for which a relay waits.
package accept

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/relay"
	"walrelay/relay/admission"
	"walrelay/runner/supervisor"
	"walrelay/sink"
	"walrelay/sink/clusterid"
	"walrelay/sink/kafkameta"
)

const kafkaTimeout = 15 * time.Second

// Command returns walrelay accept.
func Command() *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:         "accept",
		Short:       "Confirm changed settings that keep a relay from publishing",
		Annotations: cli.ActsOn(cli.AllPipelines),
		Long: `Accepts the changed settings of a waiting relay, so that it publishes again.

A relay waits if its settings would send events elsewhere: another Kafka cluster or ROUTER_SERVICE, a lost
variable, or a copy of the database. If that is intended, run this command with the settings of that relay.
To remove a variable on purpose, run it without that variable, before or after the deployment.

It shows the differences, and warns if the settings would make recent rows dead letters. It then asks, and
stores the settings for all shards and the selected pipelines. The relay continues within seconds, and
running relays with the previous settings wait instead. It refuses another cluster or service while a
leader with the stored settings runs. Without a difference, it does nothing.

docs/operate/changing-settings.md has the rules, and what they cannot detect.`,
		Example: `  walrelay accept
  kubectl exec -it WAITING-POD -- walrelay accept`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return run(cmd, yes) },
	}

	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}

// target is one table of the selected pipelines.
type target struct {
	pipeline config.Pipeline
	admission.Acceptance
}

// review is what the command shows about a table before it asks.
type review struct {
	differences admission.Differences
	warning     string
}

func (t target) review(ctx context.Context) (review, error) {
	d, err := t.Review(ctx)
	if err != nil || len(d) == 0 {
		return review{}, err
	}
	return review{d, t.preview(ctx)}, nil
}

func run(cmd *cobra.Command, yes bool) error {
	ctx := cmd.Context()
	out := cmd.OutOrStdout()
	targets, problems, err := findTargets(ctx)
	if err != nil {
		return err
	}

	var changed []target
	var shown admission.Differences
	fleet.Each(ctx, targets, func(t target) (review, error) { return t.review(ctx) }, func(t target, r review, err error) {
		if err != nil {
			problems = append(problems, t.pipeline.Wrap(err))
			return
		}
		if len(r.differences) == 0 {
			return
		}

		changed = append(changed, t)
		if slices.Equal(r.differences, shown) {
			fmt.Fprintf(out, "table %s of database %s: the same\n", t.Outbox.Table, t.Outbox.DatabaseName())
		} else {
			fmt.Fprintf(out, "table %s of database %s:\n", t.Outbox.Table, t.Outbox.DatabaseName())
			for _, one := range r.differences {
				fmt.Fprintln(out, "  "+printer.Escape(admission.Differences{one}.String()))
			}
		}

		shown = r.differences
		if r.warning != "" {
			fmt.Fprintln(out, "  warning: "+printer.Escape(r.warning))
		}
	})

	if len(changed) == 0 {
		if len(problems) == 0 {
			fmt.Fprintln(out, "nothing to accept: no relay waits with these settings; if one does, run this command where it runs")
		}
		return errors.Join(problems...)
	}

	fmt.Fprintln(out, "\nAll pending and new events will be published with these settings.")
	if !yes {
		if err := cli.Confirm(cmd); err != nil {
			return errors.Join(append(problems, err)...)
		}
	}

	accepted := 0
	store := func(t target) (struct{}, error) { return struct{}{}, t.Store(ctx) }
	fleet.Each(ctx, changed, store, func(t target, _ struct{}, err error) {
		if err != nil {
			problems = append(problems, t.pipeline.Wrap(err))
			return
		}
		accepted++
	})

	fmt.Fprintf(out, "accepted for %s\n", printer.Count(accepted, "table"))
	return errors.Join(problems...)
}

// findTargets returns the selected tables. problems concern pipelines that the command must skip.
func findTargets(ctx context.Context) (targets []target, problems []error, err error) {
	all, _, err := config.LoadAll(os.Environ())
	if err != nil {
		return nil, nil, err
	}

	selection := cli.SelectedPipeline(ctx)
	resolved := supervisor.Resolve(ctx, all, selection)
	problems = resolved.Errors
	if len(resolved.Pipelines) == 0 && len(problems) == 0 {
		return nil, nil, cli.NoTableError(selection)
	}

	clusters := make(map[string]string)                                      // by KAFKA_BROKERS; empty if they do not answer
	sameTable := func(a, b config.Pipeline) bool { return a.Name == b.Name } // each shard has a pipeline
	for _, p := range slices.CompactFunc(resolved.Pipelines, sameTable) {
		brokers := strings.Join(p.Config.Kafka.Brokers, ",")
		if _, asked := clusters[brokers]; !asked {
			clusters[brokers], err = fetchClusterID(ctx, p.Config.Kafka)
			if err != nil {
				problems = append(problems, p.Wrap(fmt.Errorf("read the cluster id from KAFKA_BROKERS: %w", err)))
			}
		}
		if clusters[brokers] == "" {
			continue
		}

		o := p.Config.RelayOptions()
		o.Internal.TableOID = p.TableOID
		o.Internal.Program = supervisor.Program(p.Name)

		acceptance, err := relay.Admin(o).Acceptance(clusters[brokers])
		if err != nil {
			return nil, nil, p.Wrap(err)
		}
		acceptance.Partitioner.Pooled = p.Pooled()
		targets = append(targets, target{p, acceptance})
	}
	return targets, problems, nil
}

func fetchClusterID(ctx context.Context, kafka sink.Config) (string, error) {
	client, err := cli.KafkaClient(kafka, slog.New(slog.DiscardHandler))
	if err != nil {
		return "", err
	}
	defer client.Close()

	ctx, done := context.WithTimeout(ctx, kafkaTimeout)
	defer done()

	resp, err := kafkameta.Request().RequestWith(ctx, client)
	if id := clusterid.Of(resp); id != "" || err != nil {
		return id, err
	}
	return "", errors.New("the broker reports none: set RELAY_ACCEPT to the variables that the waiting relay names")
}
