package simulation

import "testing"

func TestReportsAreRecognizedByTheirKeys(t *testing.T) {
	const lsns = " from_lsn=0/10 to_lsn=0/20"
	for line, want := range map[string]report{
		`msg="any words" slot=s cause=lost` + lsns + ` recovery=incomplete remedy="run it"`: reportedIncomplete,
		`msg="not \"recovery=incomplete\"" recovery=table slot=s` + lsns:                    reportedGap,
		`msg="WAL gap" slot=s` + lsns + ` remedy="look for recovery=incomplete"`:            reportedUnverified,
		`msg="WAL gap" publication=p` + lsns:                                                unreported,
		`msg="WAL gap` + lsns + `" slot=s recovery=incomplete`:                              unreported,
		`msg="another range" slot=s from_lsn=0/20 to_lsn=0/30 recovery=incomplete`:          unreported,
	} {
		var j journal
		j.add([]byte(line))
		if got := j.report(0x18); got != want {
			t.Errorf("%s reports %v, want %v", line, got, want)
		}
	}
}
