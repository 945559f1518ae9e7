package relay

import (
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/polling/pool"
	"walrelay/postgres"
	"walrelay/relay/admission"
	"walrelay/relay/monitor"
	"walrelay/replication"
	"walrelay/sink"
)

// failureLog reports why sessions end. The loop writes to it, and any goroutine may read it.
type failureLog struct {
	sessions *prometheus.CounterVec
	log      *slog.Logger

	last      atomic.Pointer[monitor.Failure] // nil once a later session made progress
	fromKafka atomic.Bool                     // last is an error from Kafka
}

// report counts a session error and logs it, at debug level if it repeats the previous one.
func (f *failureLog) report(err error) {
	err = postgres.ExplainUnqualifiedName(err)
	e := &monitor.Failure{Reason: reason(err), Text: err.Error(), At: time.Now()}
	e.Server = serverOf(e.Reason)
	f.sessions.WithLabelValues(e.Reason).Inc()

	if restart := delivery.RoutineRestart(err); restart != nil {
		f.log.Info(restart.Text)
		return
	}
	if _, discarded := errors.AsType[*delivery.PoisonError](err); discarded {
		return // poisonHandler has logged it
	}

	f.fromKafka.Store(errors.As(err, new(*delivery.PublishError)) || errors.As(err, new(delivery.ResumeError)))
	last := f.last.Swap(e)
	if last != nil && last.Text == e.Text || errors.Is(err, pool.ErrDisconnected) { // the worker logs that once
		f.log.Debug("session ended again", "reason", e.Reason, "error", err)
		return
	}
	f.log.Warn("session ended, starting another", "reason", e.Reason, "error", err)
}

func (f *failureLog) clear() { f.last.Store(nil) }

// kafkaFailedWithin reports whether the last failure is Kafka's, and is more recent than period.
func (f *failureLog) kafkaFailedWithin(period time.Duration) bool {
	last := f.last.Load()
	return last != nil && f.fromKafka.Load() && time.Since(last.At) < period
}

// The labels of walrelay_reconnects_total for errors other than a delivery.RestartError.
const (
	reasonConnection     = "postgres_connection"
	reasonMalformed      = "malformed_stream"
	reasonLease          = "lease"
	reasonServerStopping = "server_stopping"
	reasonGivenUp        = "given_up"
)

// reasons lists the labels that reason returns.
func reasons() []string {
	failures := []string{"postgres_<SQLSTATE>", reasonConnection, "kafka_<class>", reasonMalformed, reasonLease, reasonServerStopping, reasonGivenUp}
	return append(append(failures, monitor.ReasonSwept), delivery.RestartReasons()...)
}

// reason returns the reason label of walrelay_reconnects_total.
func reason(err error) string {
	var (
		publish *delivery.PublishError
		poison  *delivery.PoisonError
		pg      *pgconn.PgError
		restart *delivery.RestartError

		malformed *decoder.MalformedError
	)

	switch {
	case errors.As(err, &publish):
		return "kafka_" + sink.Classify(publish.Err).String()
	case errors.As(err, new(delivery.ResumeError)), errors.As(err, new(admission.KafkaError)):
		return "kafka_" + sink.Classify(err).String()
	case errors.As(err, &poison):
		return reasonGivenUp
	case errors.As(err, &pg):
		return "postgres_" + pg.Code
	case errors.As(err, &malformed):
		return reasonMalformed
	case errors.As(err, &restart):
		return restart.Reason
	case errors.Is(err, replication.ErrMissed):
		return monitor.ReasonSwept
	case replication.IsServerShutdown(err):
		return reasonServerStopping
	case replication.Expired(err):
		return reasonLease
	}

	return reasonConnection
}

// serverOf returns the server that a result of reason refers to, or "" if the relay has ended the session itself.
func serverOf(reason string) string {
	switch {
	case strings.HasPrefix(reason, "kafka_"):
		return monitor.Kafka
	case strings.HasPrefix(reason, "postgres_"), reason == reasonMalformed, reason == reasonServerStopping:
		return monitor.PostgreSQL
	}
	return ""
}
