package hoststat

import (
	"encoding/json"
	"os"
)

// Container is the content of [ContainerFile]. It has the facts about the engine's container that
// an agent can't measure if the agent runs in a different container.
type Container struct {
	// Memory is the container's limit. It is zero if there is none.
	Memory Space `json:"memory,omitzero"`
	// Root is the device number (st_dev) of the container's root file system, or 0 if it is
	// unknown.
	Root uint64 `json:"root,omitempty"`
}

// OwnContainer measures the container of this process.
func OwnContainer() Container {
	return Container{Memory: containerMemory(os.DirFS("/")), Root: rootDevice()}
}

func rootDevice() uint64 {
	root, _ := fileSystem("/") // 0 stands for unknown
	return root.Device
}

// container returns what the engine's launcher has recorded about its container. The result is the
// zero value if there is no such record.
func (m *Meter) container() (c Container) {
	if json.Unmarshal([]byte(m.readText(ContainerFile)), &c) != nil {
		return Container{}
	}
	return c
}

// containerLimit returns the memory limit of the engine's container, or the zero value if none is
// known.
func (m *Meter) containerLimit() Space {
	// An engine that has run since before an upgrade may have no record of its container. Assume
	// that such an engine shares the agent's container, unless the agent has PID 1, and so has a
	// container to itself.
	if !m.has(ContainerFile) && m.has(CgroupFile) && os.Getpid() != 1 {
		return containerMemory(m.root)
	}
	return m.container().Memory
}

// isOther reports whether c is known to have another root file system than this process.
func (c Container) isOther() bool { return c.Root != 0 && c.Root != rootDevice() }

// InOtherContainer reports whether the engine was last started in a different container than this
// process, judging by their root file systems. If so, this process can't see the engine's
// executable.
func (m *Meter) InOtherContainer() (other bool) {
	m.measure(func() { other = m.container().isOther() })
	return other
}
