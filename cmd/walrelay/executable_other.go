//go:build !linux

package main

import "context"

// trimExecutable does nothing outside Linux.
func trimExecutable(context.Context) {}
