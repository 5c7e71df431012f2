// Creates a container, waits until it runs, and prints its events until it is deleted.
//
// Usage: client NAME [COMMAND...], with QUORATE_SERVERS, QUORATE_TOKEN and QUORATE_CA set. See docs/reference/api.md.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	v1 "quorate/v1"
)

const patience = 5 * time.Minute

var members []*grpc.ClientConn

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// requestID returns a version 7 UUID. A change that is repeated with the same id has its effect once.
func requestID() string {
	random, now := make([]byte, 6), time.Now().UnixMilli()
	must(rand.Read(random))
	return fmt.Sprintf("%08x-%04x-7000-8000-%x", now>>16, now&0xffff, random)
}

// retry makes the call at one member after another, while the error may pass.
func retry[T any](limit time.Duration, call func(context.Context, *grpc.ClientConn) (T, error)) T {
	base := metadata.AppendToOutgoingContext(context.Background(), "authorization", "Bearer "+os.Getenv("QUORATE_TOKEN"))
	for until := time.Now().Add(patience); ; time.Sleep(200 * time.Millisecond) {
		members = append(members[1:], members[0])
		ctx, cancel := context.WithTimeout(base, limit)
		value, err := call(ctx, members[0])
		cancel()
		code := status.Code(err)
		if code != codes.Unavailable && code != codes.DeadlineExceeded && code != codes.ResourceExhausted || time.Now().After(until) {
			return must(value, err)
		}
	}
}

func main() {
	authority := grpc.WithTransportCredentials(must(credentials.NewClientTLSFromFile(os.Getenv("QUORATE_CA"), "")))
	for _, address := range strings.Split(os.Getenv("QUORATE_SERVERS"), ",") {
		members = append(members, must(grpc.Dial(address, authority)))
	}

	// Template, storage and memory get the cluster's defaults. Revision 0 refuses a container that exists.
	spec := &v1.ContainerSpec{Name: os.Args[1], Command: os.Args[2:]}
	apply := &v1.ApplyContainerRequest{RequestId: requestID(), Spec: spec, IfRevision: new(uint64)}
	created := retry(10*time.Second, func(ctx context.Context, member *grpc.ClientConn) (*v1.CreateContainerReply, error) {
		return v1.NewContainerServiceClient(member).Apply(ctx, apply)
	})
	wait := &v1.WaitContainerRequest{Container: "@" + created.Container, TimeoutMs: 8000}
	running := retry(10*time.Second, func(ctx context.Context, member *grpc.ClientConn) (*v1.WaitContainerReply, error) {
		return v1.NewContainerServiceClient(member).Wait(ctx, wait)
	})
	fmt.Println(spec.Name, "runs on", running.Container.Assignment.Node)

	watch := &v1.WatchRequest{FromRevision: created.Revision}
	// follow returns whether the container is gone. A stream that breaks goes on behind the last revision.
	follow := func(ctx context.Context, member *grpc.ClientConn) (bool, error) {
		stream, err := v1.NewEventServiceClient(member).Watch(ctx, watch)
		for err == nil {
			var reply *v1.WatchReply
			if reply, err = stream.Recv(); err == nil {
				watch.FromRevision = reply.Revision + 1
			}
			for _, event := range reply.GetEvents() {
				// Its name may change, and pass to another container.
				if event.ContainerId != created.Container {
					continue
				}
				fmt.Println(event.Revision, event.Kind)
				if event.Kind == "container-deleted" {
					return true, nil
				}
			}
		}
		// The time limit leaves a member that is frozen.
		if err == io.EOF || status.Code(err) == codes.DeadlineExceeded {
			return false, nil
		}
		return false, err
	}
	for !retry(time.Minute, follow) {
	}
}
