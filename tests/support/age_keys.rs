//! A key pair for bundles. A passphrase would cost a second of CPU time for each use.

pub const IDENTITY: &str =
    "AGE-SECRET-KEY-16ZGCUXVQ757R3KLG5455D07DC0EPWN7MFQ77X6EUJZGVE8PYVPYQ4XSRUH";
pub const RECIPIENT: &str = "age1ufg2uamlzh96t4vfpq6zqhj03qvlmsp9hdyzws3fdcwsuev7qvpq3ufef7";
