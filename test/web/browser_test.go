package web

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
)

var screenshots = flag.String("screenshots", "", "a folder for pictures of the page")

// tab is a page in a Chromium of its own. The test fails if a script throws, or the browser refuses
// something for the page's policy.
type tab struct {
	*testing.T
	ctx context.Context
	// unframed means that the browser has refused to show a page in a frame.
	unframed atomic.Bool
}

func open(t *testing.T, url string) *tab {
	t.Helper()
	chromium := needs.Program(t, "chromium")
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(chromium), chromedp.DisableGPU,
		chromedp.Flag("disable-component-update", true), chromedp.Flag("disable-quic", true), chromedp.Flag("no-proxy-server", true),
		// One host name resolves to this machine, as an attacker's could. No other leads anywhere.
		chromedp.Flag("host-resolver-rules", "MAP rebound.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox)
	}
	ctx, end := chromedp.NewExecAllocator(context.Background(), options...)
	ctx, closeTab := chromedp.NewContext(ctx)
	messages := chromedp.Console(ctx)
	var listening sync.WaitGroup
	p := &tab{T: t, ctx: ctx}
	listening.Go(func() {
		for m, err := range messages {
			switch {
			case err != nil: // the tab has been closed
			case strings.Contains(m.Text, "frame-ancestors"):
				p.unframed.Store(true)
			case m.Type == chromedp.ConsoleException, strings.Contains(m.Text, "Content Security Policy"):
				t.Errorf("%s:%d: %s", m.URL, m.Line+1, m.Text)
			}
		}
	})
	t.Cleanup(func() {
		closeTab()
		end()
		listening.Wait()
	})
	p.do(chromedp.EmulateViewport(1280, 900), chromedp.Navigate(url))
	return p
}

func (p *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, testTimeout)
	defer cancel()
	require.NoError(p, chromedp.Do(ctx, steps...))
}

func evaluate[T any](p *tab, expression string) (T, error) {
	ctx, cancel := context.WithTimeout(p.ctx, testTimeout)
	defer cancel()
	return chromedp.Run(ctx, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
}

func value[T any](p *tab, expression string) T {
	p.Helper()
	v, err := evaluate[T](p, expression)
	require.NoError(p, err, expression)
	return v
}

// holds waits until an expression is true.
func (p *tab) holds(expression string) {
	p.Helper()
	require.EventuallyWithT(p, func(c *assert.CollectT) {
		ok, err := evaluate[bool](p, expression)
		assert.NoError(c, err)
		assert.True(c, ok, expression)
	}, testTimeout, often)
}

// shows waits until an element is visible and has all the texts.
func (p *tab) shows(selector string, texts ...string) {
	p.Helper()
	require.EventuallyWithT(p, func(c *assert.CollectT) {
		text, err := evaluate[string](p,
			fmt.Sprintf(`(e => e?.checkVisibility() ? e.innerText : "(hidden)")(document.querySelector(%q))`, selector))
		assert.NoError(c, err)
		for _, want := range texts {
			assert.Contains(c, text, want)
		}
	}, testTimeout, often)
}

func (p *tab) press(keys ...string) {
	p.Helper()
	p.do(chromedp.KeyEvent(strings.Join(keys, "")))
}

// tabTo presses Tab until an element has the focus.
func (p *tab) tabTo(selector string) {
	p.Helper()
	for range 200 {
		if value[bool](p, "document.activeElement.matches("+strconv.Quote(selector)+")") {
			return
		}
		p.press(kb.Tab)
	}
	require.Failf(p, "out of the keyboard's reach", "%s", selector)
}

func (p *tab) look(width int64, scheme string) {
	p.Helper()
	p.do(chromedp.EmulateViewport(width, 900))
	_, err := chromedp.Call(p.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}},
	})
	require.NoError(p, err)
	value[bool](p, "new Promise(done => requestAnimationFrame(() => requestAnimationFrame(() => done(true))))")
}

// faintest is the lowest contrast of any text against its background, as WCAG computes it.
const faintest = `(() => {
	const light = (css) => css.match(/[\d.]+/g).slice(0, 3).map((c) => (c /= 255) <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4)
		.reduce((sum, c, i) => sum + c * [0.2126, 0.7152, 0.0722][i], 0.05);
	const behind = (e) => (c => c === "rgba(0, 0, 0, 0)" ? behind(e.parentElement) : c)(getComputedStyle(e).backgroundColor);
	const texts = [...document.body.querySelectorAll("*")].filter((e) => e.checkVisibility() && [...e.childNodes].some((n) => n.data?.trim()));
	return Math.min(...texts.map((e) => light(getComputedStyle(e).color) / light(behind(e))).map((ratio) => Math.max(ratio, 1 / ratio)));
})()`

// readable checks the page at desktop and phone sizes, in light and dark, and saves pictures if
// they are wanted.
func (p *tab) readable(name string) {
	p.Helper()
	for _, width := range []int64{360, 1280} {
		for _, scheme := range []string{"dark", "light"} {
			p.look(width, scheme)
			assert.LessOrEqualf(p, value[int64](p, "document.documentElement.scrollWidth"), width, "%s scrolls sideways", name)
			assert.GreaterOrEqualf(p, value[float64](p, faintest), 4.5, "contrast of %s, %s", name, scheme)
			assert.Equal(p, scheme == "dark", value[bool](p, `getComputedStyle(document.body).backgroundColor.match(/\d+/)[0] < 100`))
			p.picture(fmt.Sprintf("%s-%d-%s", name, width, scheme))
		}
	}
}

// picture saves a screenshot, if they are wanted.
func (p *tab) picture(name string) {
	p.Helper()
	if *screenshots != "" {
		picture, err := chromedp.Run(p.ctx, chromedp.FullScreenshot(100))
		require.NoError(p, err)
		require.NoError(p, os.WriteFile(filepath.Join(*screenshots, name+".png"), picture, 0o600))
	}
}

// painted is an expression that is true if the heat map has a colour of the style sheet in a row.
func painted(row int, colour string) string {
	return fmt.Sprintf(`(c => [...c.getContext("2d").getImageData(0, %d, c.width, 1).data].map((b) => b.toString(16).padStart(2, "0"))
		.join("").match(/.{8}/g).includes(getComputedStyle(c).getPropertyValue("--%s").slice(1) + "ff"))(document.querySelector("canvas"))`,
		row, colour)
}
