package main

import (
	"fmt"
	"slices"
)

// figureTable describes a published table. Every cell must have been measured. Except for summaryTable, no two
// tables may have the same cell.
type figureTable struct {
	columns []figureColumn
	rows    []figureRow
	brief   bool // only the medians
	ranked  bool // a median is bold if its whole range is better than those of the other columns
}

// figureColumn selects a peer, and the prefix of the names of its series.
type figureColumn struct {
	title, peer, prefix string
	alternative         string // the same program with another setting; see figures.shown
}

type figureRow struct {
	title, part, series string
	best                func([]float64) float64 // nil if no value is better than another
}

// summaryTable is the README's. It is the only home of its figures, to which the other tables refer.
const summaryTable = "summary"

// figureTables returns the tables by the names of their markers.
func figureTables() map[string]figureTable {
	column := func(title, peer string) figureColumn { return figureColumn{title: title, peer: peer} }
	relay := column("walrelay", "walrelay")
	debezium := column("Debezium, tuned", "debezium-tuned")
	worker := column("Polling worker", "worker")
	debezium.alternative = debeziumLingerPeer
	compared := []figureColumn{relay, debezium, worker}
	deleting := column("With `delete`", "delete")
	keeping := column("With `keep`", "keep")
	messages := column("Logical messages", messagesPeer)

	var rates []figureColumn
	for _, rate := range sizingRates {
		rates = append(rates, figureColumn{title: grouped(rate) + " events/s", peer: "walrelay", prefix: ratePrefix(rate)})
	}

	lowest := slices.Min[[]float64]
	highest := slices.Max[[]float64]
	atRate := func(title, unit, series string, best func([]float64) float64) func(string, int) figureRow {
		return func(part string, rate int) figureRow {
			return figureRow{fmt.Sprintf("%s at %s events/s, %s", title, grouped(rate), unit), part, fmt.Sprintf("%s at %d commits/s", series, rate), best}
		}
	}

	p50 := atRate("Median latency", "ms", "p50", lowest)
	p99 := atRate("p99 latency", "ms", "p99", lowest)
	directP50 := atRate("Direct producer's median", "ms", "direct p50", nil)
	cpu := atRate("Process CPU", "µs/event", "CPU", lowest)
	serverCPU := atRate("PostgreSQL's CPU", "µs/event", "PostgreSQL CPU", lowest)
	wal := atRate("WAL", "bytes/event", "WAL", lowest)
	written := atRate("Writers' actual rate", "events/s", "achieved rate", nil)
	catchUp := func(part string) figureRow { return figureRow{"Catch-up, events/s", part, completedFigure, highest} }
	singles := figureRow{"Catch-up with one event per transaction, events/s", singlesPart, completedFigure, highest}
	memory := func(part string) figureRow { return figureRow{"Peak memory, MiB", part, peakFigure, lowest} }
	catchUpCost := func(part string) figureRow {
		return figureRow{"PostgreSQL's CPU in catch-up, µs/event", part, "catch-up PostgreSQL CPU", lowest}
	}

	steady := func(part string, more ...figureRow) []figureRow {
		return append([]figureRow{p50(part, lowRate), p99(part, lowRate), serverCPU(part, lowRate)}, more...)
	}
	onCluster := func(rate int) []figureRow {
		return []figureRow{
			p50(replicatedPart, rate), directP50(replicatedPart, rate), p99(replicatedPart, rate),
			atRate("The machine's CPU", "%", "machine CPU", nil)(replicatedPart, rate),
		}
	}
	replicatedMedian := atRate("Median latency with three replicas", "ms", "p50", lowest)(replicatedPart, lowRate)
	replicatedP99 := atRate("p99 with three replicas", "ms", "p99", lowest)(replicatedPart, lowRate)
	catchUpCPU := figureRow{"Process CPU in catch-up, µs/event", catchUpPart, "catch-up CPU", lowest}
	longestWait := figureRow{"Longest wait during a bulk job, ms", busyPart, "insert: longest wait", lowest}

	return map[string]figureTable{
		summaryTable: {columns: compared, brief: true, ranked: true, rows: []figureRow{
			p50(latencyPart, lowRate), p99(latencyPart, lowRate), replicatedMedian, replicatedP99,
			singles, memory(catchUpPart), serverCPU(latencyPart, lowRate), wal(latencyPart, lowRate), longestWait,
		}},
		"latency": {columns: compared, ranked: true, rows: []figureRow{
			directP50(latencyPart, lowRate), cpu(latencyPart, lowRate),
			p50(latencyPart, highRate), directP50(latencyPart, highRate),
			p99(latencyPart, highRate),
			serverCPU(latencyPart, highRate), cpu(latencyPart, highRate), written(latencyPart, highRate),
		}},
		"catch-up": {columns: compared, ranked: true, rows: []figureRow{
			catchUp(catchUpPart), catchUpCost(catchUpPart), catchUpCPU,
			{"PostgreSQL's CPU with one event per transaction, µs/event", singlesPart, "catch-up PostgreSQL CPU", lowest},
		}},
		"without-marks": {columns: []figureColumn{deleting, keeping, messages}, rows: []figureRow{
			catchUp(catchUpPart), catchUpCost(catchUpPart), catchUpCPU, memory(catchUpPart),
		}},
		"replicated": {
			columns: []figureColumn{
				relay, column("Polling with `NOTIFY`", notifyPeer), column("Exactly-once", exactlyOnce),
				column("Debezium, `linger.ms=0`", debezium.peer), column("Debezium, `linger.ms=5`", debeziumLingerPeer), worker,
			},
			ranked: true,
			rows:   slices.Concat(onCluster(replicatedRate), onCluster(lowRate)),
		},
		"large-events": {columns: compared, ranked: true, rows: steady(largePart, catchUp(largePart), catchUpCost(largePart), memory(largePart))},
		"old-snapshot": {columns: compared, ranked: true, rows: steady(snapshotPart)},
		"busy": {columns: []figureColumn{relay, column("walrelay, polling", polling), debezium, worker}, ranked: true, rows: []figureRow{
			longestWait,
			{"Duration of the bulk job, s", busyPart, "insert: duration", lowest},
			{"Spilled to disk by logical decoding, MiB", busyPart, "insert: spilled", nil},
		}},
		"modes": {
			columns: []figureColumn{column("Exactly-once", exactlyOnce), column("Polling", polling)},
			rows:    steady(latencyPart, catchUp(catchUpPart), catchUpCost(catchUpPart)),
		},
		"messages": {columns: []figureColumn{keeping, messages}, rows: steady(latencyPart, wal(latencyPart, lowRate))},
		"sizing": {columns: rates, brief: true, rows: []figureRow{
			{"Committed by the writers, events/s", sizingPart, "written", nil},
			{"Published and marked, events/s", sizingPart, "marked", nil},
			{"Median latency, ms", sizingPart, "p50", nil},
			{"p99 latency, ms", sizingPart, "p99", nil},
			{"The relay's CPU, cores", sizingPart, "CPU", nil},
			{"The relay's peak memory, MiB", sizingPart, "peak RSS", nil},
			{"PostgreSQL's CPU, cores", sizingPart, "PostgreSQL CPU", nil},
			{"WAL, bytes/event", sizingPart, "WAL", nil},
			{"Table and indexes, bytes/event", sizingPart, "table", nil},
		}},
	}
}
