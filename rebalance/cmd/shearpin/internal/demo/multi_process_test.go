package demo

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestOutsideACheckoutTheEtcdFlagIsRequired(t *testing.T) {
	t.Chdir(t.TempDir())
	_, err := findSource()
	assert.ErrorIs(t, err, errNoEtcd)
}

func TestLogsOfProcessesAreTraced(t *testing.T) {
	for line, want := range map[string]string{
		`{"time":"2026-12-20T13:36:45.5Z","level":"WARN","msg":"bucket_lost","part":"agent","vb":7}`: "2026-12-20T13:36:45.5Z bucket_lost process=n0 said=WARN part=agent vb=7",

		`time=2026-12-20T13:36:45.500Z level=INFO msg=started`: "2026-12-20T13:36:45.5Z time=2026-12-20T13:36:45.500Z level=INFO msg=started process=n0",
	} {
		r := record("n0", []byte(line))
		output := r.Time.UTC().Format(time.RFC3339Nano) + " " + r.Message
		r.Attrs(func(a slog.Attr) bool { output += " " + a.String(); return true })
		assert.Equal(t, want, output)
	}
	assert.Equal(t, "panic: x", func() string { r := record("n0", []byte("panic: x")); return r.Message }())
}
