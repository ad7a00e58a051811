// A closed-loop client for bench/peers/gateways, with one request in flight per connection.
//
// It writes HTTP/2 frames and HTTP/1.1 requests directly, because an SDK costs more CPU time than the servers.
package main

import (
	"bufio"
	"bytes"
	"crypto/hmac"
	cryptorand "crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

var (
	api         = flag.String("api", "", "grpc, etcd, dynamodb or s3")
	mode        = flag.String("mode", "", "create (the table or bucket), fill (each key once), put or get")
	port        = flag.Int("port", 0, "the server's port on 127.0.0.1")
	connections = flag.Int("connections", 1, "concurrent requests")
	keys        = flag.Int64("keys", 1, "distinct keys")
	size        = flag.Int("bytes", 128, "the size of a value")
	seconds     = flag.Float64("seconds", 60, "no request starts after this time")
	requests    = flag.Int64("requests", 1<<62, "the most requests")
	secret      = flag.String("secret", "", "the secret of the access key 'bench'")

	address string
	value   []byte
)

// A call sends one request, and returns an error unless it has succeeded. A get must find its value.
type call func(key string) error

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

// The types and flags of HTTP/2 frames.
const (
	data, headers, reset, settings, ping, goAway, windowUpdate = 0, 1, 3, 4, 6, 7, 8
	endStream, ack, endHeaders                                 = 1, 1, 4
)

func frame(out []byte, kind, flags byte, stream uint32, payload []byte) []byte {
	out = append(out, 0, byte(len(payload)>>8), byte(len(payload)), kind, flags)
	return append(binary.BigEndian.AppendUint32(out, stream), payload...)
}

func field(out []byte, number byte, content []byte) []byte {
	return append(binary.AppendUvarint(append(out, number<<3|2), uint64(len(content))), content...)
}

// Both APIs have the key in field 1 and the value in field 2. A failed call has no response message.
func grpcCall(conn net.Conn) call {
	isGet := *mode == "get"
	path := map[string]map[bool]string{
		"grpc": {false: "/RawKV/RawPut", true: "/RawKV/RawGet"},
		"etcd": {false: "/etcdserverpb.KV/Put", true: "/etcdserverpb.KV/Range"},
	}[*api][isGet]
	// The first request adds 4 headers to the HPACK table, and the others refer to them.
	block, indexed := []byte{0x83, 0x86}, []byte{0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe}
	for _, h := range [][2]string{
		{":path", path}, {":authority", address}, {"content-type", "application/grpc"}, {"te", "trailers"},
	} {
		block = fmt.Appendf(block, "\x40%c%s%c%s", len(h[0]), h[0], len(h[1]), h[1])
	}
	out := frame([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), settings, 0, 0, nil)
	out = frame(out, windowUpdate, 0, 0, []byte{0x7f, 0, 0, 0})
	in, head, buffer, stream := bufio.NewReader(conn), make([]byte, 9), make([]byte, 1<<14), uint32(1)
	var message []byte
	return func(key string) error {
		message = field(append(message[:0], 0, 0, 0, 0, 0), 1, []byte(key))
		if !isGet {
			message = field(message, 2, value)
		}
		binary.BigEndian.PutUint32(message[1:], uint32(len(message)-5))
		out = frame(frame(out, headers, endHeaders, stream, block), data, endStream, stream, message)
		must(conn.Write(out))
		own, received := stream, 0
		out, block, stream = out[:0], indexed, stream+2
		for {
			must(io.ReadFull(in, head))
			payload, kind, flags := buffer[:binary.BigEndian.Uint32(head)>>8], head[3], head[4]
			must(io.ReadFull(in, payload))
			switch {
			// Acknowledgements go with the next request.
			case kind == settings && flags&ack == 0:
				out = frame(out, settings, ack, 0, nil)
			case kind == ping && flags&ack == 0:
				out = frame(out, ping, ack, 0, payload)
			case kind == goAway:
				log.Fatalf("GOAWAY %q", payload)
			case binary.BigEndian.Uint32(head[5:]) != own:
			case kind == data:
				received += len(payload)
			case kind == reset || kind == headers && flags&endStream != 0:
				if kind == reset || received == 0 || isGet && received < *size {
					return fmt.Errorf("%s has ended after %d bytes", path, received)
				}
				return nil
			}
		}
	}
}

func mac(key []byte, text string) []byte {
	hash := hmac.New(sha256.New, key)
	hash.Write([]byte(text))
	return hash.Sum(nil)
}

func dynamoRequest(key string) (operation string, body []byte) {
	switch *mode {
	case "create":
		return "CreateTable", []byte(`{"TableName":"bench","BillingMode":"PAY_PER_REQUEST",
			"KeySchema":[{"AttributeName":"k","KeyType":"HASH"}],
			"AttributeDefinitions":[{"AttributeName":"k","AttributeType":"S"}]}`)
	case "get":
		return "GetItem", fmt.Appendf(nil, `{"TableName":"bench","ConsistentRead":true,"Key":{"k":{"S":"%s"}}}`, key)
	}
	return "PutItem", fmt.Appendf(nil, `{"TableName":"bench","Item":{"k":{"S":"%s"},"v":{"S":"%s"}}}`, key, value)
}

// Neither server verifies signatures, so they are placeholders. Signing each request and parsing each
// response with net/http would cost about as much CPU time as Pinion does, and limit its rate.
func dynamoCall(conn net.Conn) call {
	date := time.Now().UTC().Format("20060102T150405Z")
	operation, _ := dynamoRequest("")
	head := fmt.Sprintf("POST / HTTP/1.1\r\nhost:%s\r\nx-amz-content-sha256:%064d\r\nx-amz-date:%s\r\n"+
		"x-amz-target:DynamoDB_20120810.%s\r\ncontent-type:application/x-amz-json-1.0\r\n"+
		"authorization:AWS4-HMAC-SHA256 Credential=bench/%s/us-east-1/dynamodb/aws4_request, "+
		"SignedHeaders=host;x-amz-content-sha256;x-amz-date;x-amz-target, Signature=%064d\r\n",
		address, 0, date, operation, date[:8], 0)
	in, lengthName := bufio.NewReaderSize(conn, 16<<10), []byte("content-length")
	var out []byte
	return func(key string) error {
		_, body := dynamoRequest(key)
		out = fmt.Appendf(out[:0], "%scontent-length:%d\r\n\r\n%s", head, len(body), body)
		must(conn.Write(out))
		isOK, length := bytes.HasPrefix(must(in.ReadSlice('\n')), []byte("HTTP/1.1 200")), -1
		for line := must(in.ReadSlice('\n')); len(line) > 2; line = must(in.ReadSlice('\n')) {
			if name, text, _ := bytes.Cut(line, []byte(":")); bytes.EqualFold(name, lengthName) {
				length = must(strconv.Atoi(string(bytes.TrimSpace(text))))
			}
		}
		response := must(in.Peek(length))
		must(in.Discard(length))
		if !isOK || *mode == "get" && length < *size {
			return fmt.Errorf("%s of %s: %s", operation, key, response)
		}
		return nil
	}
}

// Each request has a Signature Version 4. Bodies are unsigned.
func s3Call(conn net.Conn) call {
	const digest, names = "UNSIGNED-PAYLOAD", "host;x-amz-content-sha256;x-amz-date"
	date := time.Now().UTC().Format("20060102T150405Z")
	scope := date[:8] + "/us-east-1/s3/aws4_request"
	signingKey := mac(mac(mac(mac([]byte("AWS4"+*secret), date[:8]), "us-east-1"), "s3"), "aws4_request")
	in, buffer := bufio.NewReaderSize(conn, 16<<10), make([]byte, min(*size+1024, 1<<20))
	return func(key string) error {
		method, path, body := "PUT", "/bench/"+key, value
		switch *mode {
		case "create":
			path, body = "/bench", nil
		case "get":
			method, body = "GET", nil
		}
		signed := "host:" + address + "\nx-amz-content-sha256:" + digest + "\nx-amz-date:" + date + "\n"
		canonical := sha256.Sum256([]byte(method + "\n" + path + "\n\n" + signed + "\n" + names + "\n" + digest))
		signature := mac(signingKey, "AWS4-HMAC-SHA256\n"+date+"\n"+scope+"\n"+hex.EncodeToString(canonical[:]))
		head := fmt.Appendf(nil, "%s %s HTTP/1.1\n%scontent-length:%d\n"+
			"authorization:AWS4-HMAC-SHA256 Credential=bench/%s, SignedHeaders=%s, Signature=%x\n\n",
			method, path, signed, len(body), scope, names, signature)
		must((&net.Buffers{bytes.ReplaceAll(head, []byte("\n"), []byte("\r\n")), body}).WriteTo(conn))
		response := must(http.ReadResponse(in, nil))
		if response.StatusCode != http.StatusOK {
			return fmt.Errorf("%s: %s", response.Status, must(io.ReadAll(response.Body)))
		}
		// The wrapper makes the copy use the large buffer.
		received := must(io.CopyBuffer(struct{ io.Writer }{io.Discard}, response.Body, buffer))
		if *mode == "get" && received < int64(*size) {
			return fmt.Errorf("%s has only %d bytes", key, received)
		}
		return nil
	}
}

// Prints the number of successes, the number of failures, and the seconds until the last response.
func main() {
	flag.Parse()
	address = fmt.Sprintf("127.0.0.1:%d", *port)
	if *mode != "get" {
		value = make([]byte, *size)
		must(cryptorand.Read(value))
	}
	if *api == "dynamodb" {
		value = hex.AppendEncode(nil, value[:len(value)/2])
	}
	duration, calls := time.Duration(*seconds*float64(time.Second)), []call{}
	for range *connections {
		conn := must(net.Dial("tcp", address))
		must(0, conn.SetDeadline(time.Now().Add(duration+time.Minute)))
		switch *api {
		case "dynamodb":
			calls = append(calls, dynamoCall(conn))
		case "s3":
			calls = append(calls, s3Call(conn))
		default:
			calls = append(calls, grpcCall(conn))
		}
	}
	var started, successes, failures atomic.Int64
	var group sync.WaitGroup
	begun := time.Now()
	group.Add(len(calls))
	for _, call := range calls {
		go func() {
			defer group.Done()
			for time.Since(begun) < duration {
				index := started.Add(1) - 1
				if index >= *requests {
					return
				}
				if *mode != "fill" {
					index = rand.Int64N(*keys)
				}
				// The odd factor scatters consecutive indexes.
				if err := call(fmt.Sprintf("%d-%08x", *size, uint32(index)*2654435761)); err == nil {
					successes.Add(1)
				} else if failures.Add(1) == 1 {
					log.Print(err)
				}
			}
		}()
	}
	group.Wait()
	fmt.Println(successes.Load(), failures.Load(), time.Since(begun).Seconds())
}
