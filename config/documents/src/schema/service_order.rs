//! The order in which services reload.

/// The positions of services, each given by its name and its `after`, in the order of their reloads. That is the given
/// order as far as `after` allows. Names that are not among them do not count. The second list has those that wait for
/// each other.
pub fn order(services: &[(&str, &[String])]) -> (Vec<usize>, Vec<usize>) {
    let mut waiting: Vec<usize> = (0..services.len()).collect();
    let mut ordered = Vec::new();
    loop {
        let is_waiting = |name: &String| waiting.iter().any(|other| services[*other].0 == name);
        match waiting.iter().position(|at| !services[*at].1.iter().any(is_waiting)) {
            Some(next) => ordered.push(waiting.remove(next)),
            None => return (ordered, waiting),
        }
    }
}
