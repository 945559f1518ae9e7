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
		{19, 0, "19.0.0"},
		{18, 7, "18.7.0"},
		{17, 12, "17.12.0"},
		{16, 16, "16.16.0"},
		{15, 20, "15.20.0"},
		{14, 25, "14.25.0"},
	}
}

// releasesOf returns the release of a major version, or all releases for 0.
func releasesOf(major int) ([]Release, error) {
	all := Releases()
	if major == 0 {
		return all, nil
	}

	i := slices.IndexFunc(all, func(r Release) bool { return r.Major == major })
	if i < 0 {
		return nil, fmt.Errorf("PostgreSQL %d is not available for download: use %d to %d", major, all[len(all)-1].Major, all[0].Major)
	}

	return []Release{all[i]}, nil
}
