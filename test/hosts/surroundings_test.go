package hosts

import (
	"bytes"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The operator's machine has two name servers for the hosts. The dead one never answers.
const deadNameServer, nameServer = "fd00::100", "10.0.0.100"

// startNameServers serves the hosts' names until the test ends, or stop is called.
func startNameServers(t *testing.T) (stop func()) {
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	listen := func(ip string) *net.UDPConn {
		conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.ParseIP(ip), Port: 53})
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() }) // it may have been stopped
		return conn
	}
	listen(deadNameServer)
	conn := listen(nameServer)
	serving.Go(func() {
		for query := make([]byte, 512); ; {
			n, from, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			_, _ = conn.WriteTo(answerTo(query[:n]), from) // resolvers ask again
		}
	})
	return func() { require.NoError(t, conn.Close()) }
}

// answerTo returns the IPv6 address of hN.test, and no records for other queries.
func answerTo(query []byte) []byte {
	const header, aaaa = 12, "\x00\x1c\x00\x01"
	question := query[header : header+bytes.IndexByte(query[header:], 0)+1+len(aaaa)]
	answer := slices.Concat(query[:2], []byte{0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, question)
	for n := range 7 {
		if string(question) == fmt.Sprintf("\x02h%d\x04test\x00%s", n, aaaa) {
			answer[7] = 1 // one record: a pointer to the name, its type, a TTL of 0, and 16 bytes
			return slices.Concat(answer, []byte("\xc0\x0c"+aaaa+"\x00\x00\x00\x00\x00\x10"), net.ParseIP(fmt.Sprint("fd00::", n)))
		}
	}
	return answer
}

func TestAClusterHealsWithDeadNameServers(t *testing.T) {
	d := newDeployment(t, 3)
	stopNameServer := startNameServers(t)
	for _, h := range d.hosts {
		h.install()
		h.run("echo 127.0.0.1 localhost > /etc/hosts; echo nameserver " + nameServer + " > /etc/resolv.conf")
	}
	names := strings.NewReplacer("10.0.0.1", "h1.test", "10.0.0.2", "h2.test", "10.0.0.3", "h3.test")
	write, start := smallInit(t, "--host n2=10.0.0.3")
	d.run(names.Replace(write) + "\n" + start)
	c := &busyCluster{tutorial: addUser(d, names), test: t}
	documents := c.connect()
	c.write(documents)

	for _, h := range d.hosts { // from now on, each lookup takes 5 s
		h.run("sed -i '1i nameserver " + deadNameServer + "' /etc/resolv.conf; systemctl restart --no-block shearpin shearpin-agent")
	}
	c.awaitStatus("the manager's name lookups take")
	c.awaitStatus("its agent's name lookups take")
	d.hosts[0].shearpin("wait --healthy --managers")
	assert.NotContains(t, d.hosts[0].shearpin("etcd"), "down")
	assert.Contains(t, c.run("shearpin status"), "0 of 1 used")
	d.hosts[1].run("systemctl kill --signal STOP shearpin-engine")
	c.awaitStatus("all vbuckets have their replicas again")
	c.eventually(func(t *assert.CollectT) { // until the SDK has the new map, it sends requests to the frozen engine, and never repeats them
		for i := range c.written {
			_, err := documents.Get(fmt.Sprint("order", i), &gocb.GetOptions{Timeout: time.Second})
			require.NoError(t, err)
		}
	})
	c.write(documents)

	stopNameServer()
	c.awaitStatus("the last known address is used")
	d.hosts[1].run("systemctl kill --signal CONT shearpin-engine")
	c.awaitAllBack()
	c.write(documents)
	t.Log(c.run("shearpin status"))
}

// A file system with open files only turns read-only after an error. So the agent is stopped for
// that, and also has to start on such a disk.
func TestANodeWithAReadOnlyDiskIsFailedOverByANewLeader(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.run("shearpin auto-failover on --disk-period 5s")
	c.awaitAllBack()
	leader, _ := c.managers()
	h := c.hostExcept(leader)
	h.run(`systemctl stop shearpin-agent
		mkdir /disk; mount -t tmpfs none /disk; cp -a /var/lib/shearpin-agent /disk/agent; mount --bind /disk/agent /var/lib/shearpin-agent
		mount -o remount,ro /disk; systemctl start shearpin-agent`)
	c.run("shearpin wait --healthy")
	leader.run("systemctl restart shearpin")
	c.awaitStatus("read-only file system")
	c.awaitStatus("all vbuckets have their replicas again")
	c.requireWrites()

	h.run("mount -o remount,rw /disk")
	c.awaitAllBack()
	c.requireWrites()
	t.Log(c.run("shearpin reports"))
}
