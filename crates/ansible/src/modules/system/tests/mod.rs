mod accounts;
mod facts;
mod machine;
mod services;
