package collect_test

import (
	"archive/zip"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/collect"
)

func TestMain(m *testing.M) {
	collect.LimitParts(1 << 20)
	goleak.VerifyTestMain(m)
}

// unzip returns the files of an archive.
func unzip(t *testing.T, archive []byte) map[string]string {
	t.Helper()
	r, err := zip.NewReader(bytes.NewReader(archive), int64(len(archive)))
	require.NoError(t, err)
	files := map[string]string{}
	for _, file := range r.File {
		content, err := file.Open()
		require.NoError(t, err)
		text, err := io.ReadAll(content)
		require.NoError(t, err)
		files[file.Name] = string(text)
	}
	return files
}

func says(text string, err error) func(context.Context, io.Writer) error {
	return func(_ context.Context, w io.Writer) error {
		_, _ = io.WriteString(w, text)
		return err
	}
}

// A part that hangs, even one that ignores its timeout, only delays the archive.
func TestArchiveContainsPartsCollectedBeforeTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		release := make(chan struct{})
		defer close(release)
		parts := []collect.Part{
			{Name: "good", Write: says("fine, hunter2\n", nil)},
			{Name: "half", Write: says("half", errors.New("hunter2 is wrong"))},
			{Name: "none", Write: says("", errors.New("nobody is there"))},
			{Name: "deaf", Write: func(_ context.Context, w io.Writer) error {
				_, _ = io.WriteString(w, "so far")
				<-release
				return nil
			}},
			{Name: "large", Write: func(_ context.Context, w io.Writer) error {
				_, err := w.Write(make([]byte, 2<<20))
				return err
			}},
		}
		for i := range 20 {
			parts = append(parts, collect.Part{Name: fmt.Sprint("slow ", i), Write: func(ctx context.Context, _ io.Writer) error {
				<-ctx.Done()
				return context.Cause(ctx)
			}})
		}
		began := time.Now()
		var archive bytes.Buffer
		missing, err := collect.Archive(ctx, &archive, "about\n", parts, collect.Hider([]string{"hunter2"}))
		require.NoError(t, err)
		assert.LessOrEqual(t, time.Since(began), time.Minute+time.Second, "virtual time")
		assert.Equal(t, []collect.Missing{
			{Part: "half", Why: "(hidden) is wrong"},
			{Part: "none", Why: "nobody is there"},
			{Part: "deaf", Why: "it took more than 15s"},
			{Part: "large", Why: "cut off after 1 MiB"},
		}, missing[:4])
		assert.Len(t, missing, 24)
		files := unzip(t, archive.Bytes())
		assert.Len(t, files["large"], 1<<20)
		assert.Equal(t, "fine, (hidden)\n", files["good"])
		assert.Equal(t, "half", files["half"])
		assert.Equal(t, "so far", files["deaf"])
		assert.NotContains(t, files, "none")
		assert.Contains(t, files["summary.txt"], "about\n\nMissing or incomplete:\n  half: (hidden) is wrong\n")
	})
}

func TestSecretsAreRedactedInEveryNotation(t *testing.T) {
	const secret = `pä"ss<w/o rd>`
	hide := collect.Hider([]string{secret, "tiny", "another-secret"})
	for _, text := range []string{
		secret, `{"a":"pä\"ss\u003cw/o rd\u003e"}`, `err="pä\"ss<w/o rd>"`, "p%C3%A4%22ss%3Cw%2Fo+rd%3E", "another-secret",
	} {
		assert.Contains(t, string(hide([]byte(text))), "(hidden)", text)
	}
	assert.Equal(t, "tiny things stay", string(hide([]byte("tiny things stay"))), "they are in too many words")
}

// A node that hangs does not prevent collecting from the others.
func TestHangingNodesAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := func(name string, stats func(ctx context.Context, bucket, group string, each func(key, value string)) error) collect.Node {
			return collect.Node{
				Name: name, Stats: stats, Buckets: func(context.Context) ([]string, error) { return []string{"orders"}, nil },
			}
		}
		var text bytes.Buffer
		began := time.Now()
		err := collect.Nodes(t.Context(), []collect.Node{
			node("n0", func(ctx context.Context, _, _ string, _ func(key, value string)) error {
				<-ctx.Done()
				return context.Cause(ctx)
			}),
			node("n1", func(_ context.Context, _, group string, each func(key, value string)) error {
				if group == "dcp" {
					return errors.New("unknown group")
				}
				each("a", group)
				return nil
			}),
			node("n2", func(context.Context, string, string, func(key, value string)) error {
				return errors.New("it is frozen")
			}),
		}, &text)
		require.EqualError(t, err, "node n0: no answer within 8s\nnode n2: it is frozen")
		assert.Equal(t, 8*time.Second, time.Since(began), "virtual time")
		assert.Contains(t, text.String(), `{"node":"n0","bucket":"orders","group":"","error":"no answer within 8s"}`)
		assert.Contains(t, text.String(), `{"node":"n1","bucket":"orders","group":"warmup","stats":{"a":"warmup"}}`)
		assert.Contains(t, text.String(), `"group":"dcp","error":"unknown group"}`)
		assert.Equal(t, 7, strings.Count(text.String(), "\n"))
	})
}
