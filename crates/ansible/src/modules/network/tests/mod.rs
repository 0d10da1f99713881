mod firewalls;
mod transfers;
mod waits;
