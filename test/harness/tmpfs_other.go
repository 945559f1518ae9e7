//go:build !linux

package harness

func dataParent() string { return "" }
