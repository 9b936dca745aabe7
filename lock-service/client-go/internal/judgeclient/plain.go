package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"
)

var plainClient = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1024}, Timeout: 10 * time.Second}

// plainCycle acquires and releases a lock with net/http alone, to compare its cost with that of the client.
func (u *user) plainCycle(name string) error {
	var grant struct {
		Lease string `json:"lease"`
		Token int64  `json:"token"`
	}
	if err := post(u.endpoint+"/v1/acquire", message{"lock": name}, &grant); err != nil {
		return err
	}
	return post(u.endpoint+"/v1/release", grant, &struct{}{})
}

func post(url string, body, answer any) error {
	text, err := json.Marshal(body)
	if err != nil {
		return err
	}
	response, err := plainClient.Post(url, "application/json", bytes.NewReader(text))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if text, err = io.ReadAll(response.Body); err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, text)
	}
	return json.Unmarshal(text, answer)
}
