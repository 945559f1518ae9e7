package localdev

import (
	"fmt"
	"slices"
)

// Release is a downloadable PostgreSQL version and the version of its Maven artifact.
type Release struct {
	Major, Minor int
	Artifact     string
}

func (r Release) String() string { return fmt.Sprintf("PostgreSQL %d.%d", r.Major, r.Minor) }

// Releases returns the downloadable versions, newest first. Add new PostgreSQL releases here.
func Releases() []Release {
	return []Release{
		{18, 6, "18.6.0"},
		{17, 11, "17.11.0"},
		{16, 15, "16.15.0"},
		{15, 19, "15.19.0"},
		{14, 24, "14.24.0"},
	}
}

// tooOld returns an unsupported release for testing the version check. Releases omits it.
func tooOld() Release { return Release{13, 23, "13.23.0"} }

// releaseOf returns the release of a major version, or the newest for 0.
func releaseOf(major int) (Release, error) {
	all := Releases()
	switch major {
	case 0:
		return all[0], nil
	case tooOld().Major:
		return tooOld(), nil
	}
	i := slices.IndexFunc(all, func(r Release) bool { return r.Major == major })
	if i < 0 {
		return Release{}, fmt.Errorf("PostgreSQL %d is not available for download: use %d to %d", major, all[len(all)-1].Major, all[0].Major)
	}
	return all[i], nil
}
