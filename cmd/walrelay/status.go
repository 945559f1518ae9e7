package main

import (
	"os"
	"strings"
	"time"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/status"
	"walrelay/config"
	"walrelay/relay"
)

// reporter returns a function that reports on one relay of the process.
func (p *process) reporter(of config.Pipeline, current func() relay.Status) func() status.Report {
	fixed := status.NewStatusReport(of)
	return func() status.Report {
		s := fixed
		s.Status = current()
		s.ProcessInfo = p.info()
		s.Classify(time.Now())
		return s
	}
}

func (p *process) info() status.ProcessInfo {
	info := status.ProcessInfo{Version: cli.BuildVersion(), PID: os.Getpid(), PIDScope: status.PidScope()}
	if p.level != nil {
		info.LogLevel = strings.ToLower(p.level.Level().String())
	}
	return info
}
